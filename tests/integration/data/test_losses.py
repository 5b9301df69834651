"""A replica waits instead of starting on a directory that is not its own."""

import shutil

import psutil

from swarmd.state.state_dir import StateDir
from tests.integration.data.cluster import (
    create,
    ctl,
    directory,
    join,
    listed,
    refusal,
    wait_error,
    wait_starts,
)
from tests.support.manual.advice import follow
from tests.support.nodes.cluster import RealNode, wait
from tests.support.nodes.sandbox import SLEEP
from tests.support.servers.docker_engine import IMAGE, docker_daemon, remove_task_files


def test_wiped_disk_is_refused_without_a_manager_and_then_reported(one, two):
    create(one, "db", "--restart-condition=on-failure", on="two")
    create(one, "other", on="two")
    one.kill_all()
    two.kill_all()
    shutil.rmtree(directory(two, "db").parent)

    two.spawn()
    wait_starts(two, "other", "two", "two")
    wait(lambda: "is missing" in " ".join(two.swarmd("status").stdout.split()), "the local status")
    one.start()

    wait_error(one, "db", "is missing on two")
    assert listed(one, "db", "Error") == {"two": "missing"}
    assert not directory(two, "db").exists()
    ctl(one, "data", "move", "--empty", "db.1", "two")
    wait_starts(two, "db", "two")


def test_files_are_restored_while_the_replica_is_stopped_or_waits(one):
    create(one, "db")
    path = directory(one, "db")
    wait_starts(one, "db", "one")
    ctl(one, "service", "stop", "db")
    saved = shutil.move(path, one.root / "saved")
    shutil.copytree(saved, path)
    ctl(one, "service", "start", "db")
    wait_starts(one, "db", "one", "one")

    ctl(one, "service", "stop", "db")
    (path / "starts").unlink()
    ctl(one, "service", "start", "--detach", "db")
    wait_error(one, "db", "has been emptied on one")
    assert "about to start" not in ctl(one, "explain", "db")
    assert "has been emptied" in refusal(one, "exec", "--one-off", "db", "true")
    shutil.copy(saved / "starts", path)
    wait_error(one, "db", "may be incomplete")

    error = ctl(one, "service", "ps", "--format={{.Error}}", "db")
    follow(one, error, "swarmctl data move --no-copy")
    wait_starts(one, "db", "one", "one")


def test_global_service_waits_and_can_be_renamed(one):
    create(one, "each", "--mode=global")
    ctl(one, "service", "stop", "each")
    shutil.rmtree(directory(one, "each").parent)
    ctl(one, "service", "start", "--detach", "each")
    wait_error(one, "each", "is missing on one")

    ctl(one, "data", "move", "--empty", "each.0", "one")
    wait((directory(one, "each").with_name("0") / "starts").exists)
    ctl(one, "service", "stop", "each")
    ctl(one, "data", "rename", "each.0", "all.0")

    assert (directory(one, "all").with_name("0") / "starts").read_text() == "one\n"


def test_removed_node_stops_only_replicas_with_data_and_remembers_it(one, two):
    create(one, "db", on="two")
    flags = ("--name=web", "--constraint=node.hostname==two", "--update-monitor=1ms")
    web = ctl(one, "service", "create", *flags, "host", "sleep", "999").split()[0]
    pids = set(one.running(web).values())

    ctl(one, "node", "rm", "--force", "two")

    wait(lambda: set(two.task_processes()) == pids, "the stop of db")
    wait(lambda: any(two.state_dir.glob("worker/removed-*")), "the marker")
    one.kill_all()
    two.kill_all()
    two.spawn()

    wait(lambda: "because this node was removed" in " ".join(two.swarmd("status").stdout.split()))
    assert not two.task_processes()
    wait_starts(two, "db", "two")


def test_loss_under_a_running_task_sends_an_alert(one):
    (alerts := one.root / "alerts").touch()
    ctl(one, "cluster", "update", f"--alert-command=cat >> {alerts}")
    create(one, "db")

    shutil.rmtree(directory(one, "db"))

    wait(lambda: "the files of db.1 are gone" in alerts.read_text(), "the alert", 100)


def test_removed_node_stops_a_container_with_a_volume(one):
    with (
        docker_daemon() as engine,
        RealNode("--hostname=two", f"--engine-addr={engine.address}") as two,
    ):
        join(two, one)
        flags = ("--name=db", "--constraint=node.hostname==two", "--stop-grace-period=1s")
        mount = "--mount=type=volume,source=db,target=/data"
        db = ctl(one, "service", "create", "--detach", *flags, mount, IMAGE, *SLEEP).split()[0]
        (pid,) = one.wait_running(db, 1).values()
        assert pid
        assert psutil.pid_exists(pid)

        ctl(one, "node", "rm", "--force", "two")

        wait(lambda: not psutil.pid_exists(pid), "the stop of the container")
        remove_task_files(StateDir(two.state_dir))

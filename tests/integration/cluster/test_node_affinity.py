"""On two real nodes, a host process stays with its files."""

import os
import shutil
import signal
import socket

import pytest

from swarmd import api
from tests.support.host.ports import free_port
from tests.support.nodes.cluster import RealNode, wait


@pytest.fixture(scope="module")
def manager():
    with RealNode("--hostname=one") as node:
        node.run()
        yield node


@pytest.fixture(scope="module")
def worker(manager):
    cluster = manager.call("ListClusters", api.ListClustersRequest()).clusters[0]
    with RealNode("--hostname=two") as node:
        token = cluster.root_ca.join_tokens.worker
        node.environment |= {"SWARMD_JOIN_ADDR": manager.remote, "SWARMD_JOIN_TOKEN": token}
        node.start()
        # This load makes the scheduler prefer the manager for every new task.
        on_worker = {"placement": {"constraints": ["node.role==worker"]}}
        manager.wait_running(manager.create_service("sleep", "1000", replicas=3, task=on_worker), 3)
        yield node


def ctl(manager, *args):
    result = manager.ctl(*args)
    assert result.returncode == 0, result.stderr
    return result.stdout


def create_on_worker(manager, directory, *args):
    """Create a service whose directory exists on the worker first, and then on both nodes."""
    (directory / "two").mkdir()
    workdir = f"--workdir={directory}/{{{{.Node.Hostname}}}}"
    output = ctl(
        manager, "service", "create", "--update-monitor=100ms", "--timeout=60", workdir, *args
    )
    (directory / "one").mkdir()
    return output.split()[0]


def redis(port, command):
    try:
        with socket.create_connection(("127.0.0.1", port), timeout=10) as connection:
            connection.sendall(command + b"\r\n")
            return connection.recv(100)
    except ConnectionError:
        return b""


@pytest.mark.skipif(not shutil.which("redis-server"), reason="redis-server is not installed")
def test_redis_keeps_its_data_through_a_crash_a_restart_and_a_bad_update(manager, worker, tmp_path):
    port = free_port()
    publish = f"--publish=published={port},target={port},mode=host"
    command = f"redis-server --bind 127.0.0.1 --port {port} --appendonly yes --appendfsync always"
    cache = create_on_worker(manager, tmp_path, "--name=cache", publish, "host", *command.split())
    wait(lambda: redis(port, b"SET key kept") == b"+OK\r\n", "the write")

    before = manager.running(cache)
    os.kill(*before.values(), signal.SIGKILL)
    manager.wait_running(cache, 1, exclude=before)
    wait(lambda: b"kept" in redis(port, b"GET key"), "the data after the crash")

    ctl(manager, "service", "restart", "--timeout=60", "cache")
    wait(lambda: b"kept" in redis(port, b"GET key"), "the data after the restart")

    before = manager.running(cache)
    result = manager.ctl("service", "update", "--timeout=60", f"--workdir={tmp_path}/r3", "cache")
    assert result.returncode == 1
    assert f"{tmp_path}/r3 is not a directory" in result.stderr
    ctl(manager, "service", "rollback", "--timeout=60", "cache")
    assert manager.running(cache) == before
    manager.remove_service(cache)


def test_pinned_replica_waits_for_its_node_and_resumes(manager, worker, tmp_path):
    flags = "--name=db", "--label=swarmd.pin=true", "--restart-condition=none"
    db = create_on_worker(manager, tmp_path, *flags, "host", "sleep", "1000")
    ctl(manager, "service", "scale", "db=0")
    wait(lambda: not manager.tasks(db), "the removal of all tasks")
    ctl(manager, "service", "scale", "db=1")
    before = manager.running(db)
    assert set(before.values()) <= set(worker.task_processes())

    assert worker.swarmd("stop", "--tasks").returncode == 0
    assert "down" in ctl(manager, "node", "ls").lower()
    message = "pinned to two (down: node was shut down)"
    wait(lambda: message in ctl(manager, "service", "ps", "db"), "the explanation")
    assert "--no-pin db" in ctl(manager, "explain", "db")

    worker.start()
    (pid,) = manager.wait_running(db, 1, exclude=before).values()
    assert pid in worker.task_processes()

    ctl(manager, "service", "update", "--restart-condition=any", "db")
    ctl(manager, "node", "drain", "two")
    ctl(manager, "service", "update", "--timeout=60", "--label-rm=swarmd.pin", "db")
    (pid,) = manager.wait_running(db, 1).values()
    assert pid in manager.task_processes()
    ctl(manager, "node", "activate", "two")


def test_failed_run_names_the_missing_directory_in_full(manager, tmp_path):
    flags = (
        "--name=dump",
        "--schedule=@yearly",
        "--restart-condition=none",
        f"--workdir={tmp_path}/r3",
    )
    ctl(manager, "service", "create", *flags, "host", "true")
    result = manager.ctl("service", "run", "dump")
    assert result.returncode == 1
    assert f"{tmp_path}/r3 is not a directory" in result.stderr


def test_stack_of_one_server_stays_there_when_another_joins(tmp_path):
    service = "{image: host, command: sleep 1d, deploy: {update_config: {monitor: 100ms}}}"
    (file := tmp_path / "compose.yml").write_text(f"services:\n  web: {service}\n")
    with RealNode("--hostname=first") as first, RealNode("--hostname=second") as second:
        first.run()
        ctl(first, "stack", "deploy", "-c", str(file), "shop")
        token = ctl(first, "cluster", "join-token", "-q", "worker").strip()
        second.environment |= {"SWARMD_JOIN_ADDR": first.remote, "SWARMD_JOIN_TOKEN": token}
        second.start()

        file.write_text(f"{file.read_text()}  mailer: {service}\n")
        ctl(first, "stack", "deploy", "-c", str(file), "shop")
        ctl(first, "service", "scale", "shop_web=4")
        assert (len(first.task_processes()), len(second.task_processes())) == (5, 0)
        ctl(first, "stop", "shop")
        ctl(first, "start", "shop")
        assert (len(first.task_processes()), len(second.task_processes())) == (5, 0)

        ctl(first, "service", "rebalance", "shop_web")
        assert second.task_processes()
        ctl(first, "node", "drain", "first")
        ctl(first, "service", "scale", "shop_web=5")
        assert (len(first.task_processes()), len(second.task_processes())) == (0, 6)

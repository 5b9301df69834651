"""A replica keeps its volumes while its task, its Docker Engine or its node restarts."""

import json
import os
import signal

import pytest

from swarmd.api.conditions import TaskCondition
from tests.support.nodes.cluster import RealNode, wait
from tests.support.nodes.exec_client import run_ctl
from tests.support.nodes.sandbox import SECONDS, ctl
from tests.support.nodes.shell import Shell
from tests.support.servers.docker_engine import IMAGE, docker_daemon

pytestmark = pytest.mark.timeout(240)

STACK = """
services:
  db:
    image: %s
    command: sleep 1000
    stop_signal: KILL
    networks: [host]
    volumes: ["rows:/data"]
    deploy: {placement: {constraints: [node.hostname==%s]}}
networks: {host: {external: true}}
volumes: {rows: {}}
"""


@pytest.fixture
def cluster(dockerd):
    with RealNode(f"--engine-addr={dockerd.address}", "--hostname=one") as manager:
        manager.run()
        token = ctl(manager, "cluster", "join-token", "--quiet", "worker").strip()
        join = ("--join-addr", manager.remote, "--join-token", token, "--hostname=two")
        with (
            docker_daemon(live_restore=False) as docker,
            RealNode(f"--engine-addr={docker.address}", *join) as worker,
        ):
            worker.start()
            yield manager, worker, docker


def test_replica_returns_to_its_volume(cluster, tmp_path):
    manager, worker, docker = cluster

    def files():
        wait(manager.running, "a running replica", SECONDS)  # a pinned task counts as settled
        return run_ctl(manager, "exec", "db", "ls", "/data").stdout.split()

    def is_waiting():
        return any(TaskCondition.PINNED.holds(task.status) for task in manager.tasks())

    flags = ("--name=db", "--mount=src=rows,dst=/data", "--restart-delay=0s", "--stop-signal=KILL")
    ctl(manager, "node", "pause", "one")
    ctl(manager, "service", "create", "--detach", *flags, IMAGE, "sleep", "1000")
    assert [] == files()
    ctl(manager, "node", "activate", "one")
    run_ctl(manager, "exec", "db", "touch", "/data/row")

    docker.stop()
    wait(is_waiting, "the replica to wait for its engine", SECONDS)
    docker.start()
    assert [b"row"] == files()

    assert 0 == worker.swarmd("stop", "--tasks").returncode
    wait(is_waiting, "the replica to wait for its node", SECONDS)
    worker.start()
    assert [b"row"] == files()

    ctl(manager, "node", "pause", "two")  # so that the scheduler would choose the other node
    ctl(manager, "service", "scale", "--detach", "db=0")
    wait(lambda: not manager.tasks(), "the history to be deleted", SECONDS)
    ctl(manager, "service", "scale", "--detach", "db=1")
    wait(is_waiting, "the replica to wait for its paused node", SECONDS)
    ctl(manager, "node", "activate", "two")
    assert [b"row"] == files()

    job = ("--name=backup", "--mode=replicated-job", "--restart-condition=none", "--data-from=db")
    ctl(manager, "service", "create", *job, flags[1], IMAGE, "ls", "/data/row")
    ctl(manager, "service", "rm", "backup", "db")
    wait(lambda: not manager.tasks(), "the removal", SECONDS)
    ctl(manager, "node", "pause", "two")
    ctl(manager, "service", "create", "--detach", *flags, IMAGE, "sleep", "1000")
    wait(is_waiting, "the new service to wait for the volume", SECONDS)
    ctl(manager, "node", "activate", "two")
    assert [b"row"] == files()

    notice = "its data (rows) stays behind on two"
    assert notice not in ctl(manager, "explain", "db")
    assert notice in ctl(manager, "plan", "--drain", "two")
    ctl(manager, "node", "drain", "--wait", "two")
    wait(lambda: notice in ctl(manager, "explain", "db"), "the journal entry")
    manager.remove_service(manager.tasks()[0].service_id)

    def deploy(hostname, *flags):
        (file := tmp_path / "stack.yml").write_text(STACK % (IMAGE, hostname))
        return ctl(manager, "stack", "deploy", "-c", str(file), *flags, "shop")

    deploy("one", "--detach")
    wait(manager.running, "the stack", SECONDS)
    assert "shop_db.1: its data (shop_rows) stays behind on one" in deploy("two", "--dry-run")
    manager.remove_service(manager.tasks()[0].service_id)


RECORDER = """trap 'sleep 0.5; echo stop >>/db/events; exit' TERM
echo start >>/db/events; echo >>/spool/starts; sleep 1000 & wait"""


def test_replica_keeps_its_anonymous_volumes_for_one_container_at_a_time(dockerd, tmp_path):
    def deploy(version, check="true", status=0):
        app = {
            "image": "127.0.0.1:1/kept",
            "command": ["sh", "-c", RECORDER],
            "environment": {"V": version},
            "volumes": ["/spool"] if version == "1" else [],
            "healthcheck": {"test": check, "interval": "200ms", "retries": 5},
            "deploy": {"update_config": {"monitor": "100ms", "order": "start-first"}},
        }
        (tmp_path / "compose.yml").write_text(json.dumps({"services": {"app": app}}))
        shell.run("deploy --name kept", status, DOCKER_HOST=dockerd.address)

    def read(path="/db/events"):
        node.settled()
        return run_ctl(node, "exec", "kept_app", "cat", path).stdout.decode()

    def volumes():
        return {volume["Name"] for volume in client.volumes()["Volumes"] or ()}

    with dockerd.client() as client, RealNode(f"--engine-addr={dockerd.address}") as node:
        base = client.create_container(IMAGE, "true")
        client.commit(base, "127.0.0.1:1/kept", "latest", changes=["VOLUME /db/"])
        client.remove_container(base)
        shell, others = Shell(node, tmp_path), volumes()
        node.run()
        deploy("1")
        ((crashed, pid),) = node.settled().items()
        os.kill(pid, signal.SIGKILL)
        wait(lambda: node.running().keys() - {crashed}, "the replacement", SECONDS)
        assert ("start\nstart\n", "\n\n") == (read(), read("/spool/starts"))

        deploy("2")
        assert ["start", "start", "stop", "start"] == read().split()
        deploy("3", check="false", status=1)
        events = read().split()[1:]
        assert ["start", "stop"] * (len(events) // 2) + ["start"] == events
        assert b"2\n" == run_ctl(node, "exec", "kept_app", "sh", "-c", "echo $V").stdout

        shell.run("stop kept")
        shell.run("start kept")
        assert [*events, "stop", "start"] == read().split()[1:]
        assert 2 == len(volumes() - others)
        shell.run("rm kept")
        wait(lambda: others == volumes(), "the deletion of the volumes", SECONDS)

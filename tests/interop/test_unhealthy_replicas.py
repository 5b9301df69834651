"""Unhealthy replicas on three nodes, as host processes and as containers."""

import contextlib
import json
import os
import re
import signal
from collections import Counter
from collections.abc import Iterator

import pytest

from swarmd import api
from swarmd.api import tasks
from swarmd.state.state_dir import StateDir
from tests.interop.docker_hosts import DockerBackedNode, docker_host
from tests.support.network.http_traffic import traffic
from tests.support.network.networks import lan
from tests.support.nodes.cluster import wait
from workers.names.setup import load_snapshot

IMAGE = "localhost/busybox"
pytestmark = [pytest.mark.interop, pytest.mark.parametrize("image", ["host", IMAGE])]

# The page / always works, and /cgi-bin/up needs the database. The server ignores SIGTERM.
SERVE = """
mkdir -p $DIR/$TASK/cgi-bin; cd $DIR/$TASK; echo $TASK >index.html
cat >cgi-bin/up <<END
#!/bin/sh
busybox nc db 5432 </dev/null >/dev/null || echo HTTP/1.0 503 Unavailable
echo Content-Type: text/plain; echo
END
chmod +x cgi-bin/up; trap "" TERM; exec busybox httpd -f -p ${PORT:-80}
"""


class Cluster:
    def __init__(self, nodes: list[DockerBackedNode], client, directory) -> None:
        self.nodes, self._client, self._directory = nodes, client, directory

    def ctl(self, *args: str) -> str:
        result = self.nodes[0].ctl(*args)
        assert 0 == result.returncode, result.stderr
        return result.stdout

    @contextlib.contextmanager
    def serving(self, image: str, *flags: str) -> Iterator[list[api.Task]]:
        flags += ("--name=web", "--mode=global", "--network=app", "--publish=8080:80")
        flags += ("--env=TASK={{.Task.ID}}", f"--env=DIR={self._directory}", "--stop-delay=0s")
        flags += ("--health-interval=500ms", "--health-timeout=2s", "--health-retries=2")
        flags += ("--health-start-period=1m", "--health-start-interval=200ms", "--detach")
        flags += ("--stop-grace-period=10m", *["--auto-port"] * (image == "host"))
        self.ctl("service", "create", *flags, image, "sh", "-c", SERVE)
        try:
            self.wait_replicas("3/3")
            self.wait_routed(self.tasks())
            yield self.tasks()
        finally:
            running = list(filter(tasks.is_running, self.tasks()))
            self.ctl("service", "rm", "web")
            for task in running:
                send_signal(task, signal.SIGKILL)
            wait(lambda: not self.tasks(), "the removal")

    def tasks(self) -> list[api.Task]:
        return [task for task in self.nodes[0].tasks() if task.service_annotations.name == "web"]

    def local_states(self, node_id: str) -> list[str]:
        node = next(node for node in self.nodes if node.id == node_id)
        status = json.loads(node.swarmd("status", "--json").stdout)
        return [entry["state"] for entry in status["not_running"]]

    def wait_replicas(self, counts: str) -> None:
        command = ("service", "ls", "--filter=name=web", "--format={{.Replicas}}")
        wait(lambda: self.ctl(*command).startswith(counts), counts)

    def wait_routed(self, replicas: list[api.Task]) -> None:
        """Wait until each node's DNS data, virtual IP and published port have these backends."""

        def is_routed(node: DockerBackedNode) -> bool:
            saved = load_snapshot(StateDir(node.state_dir)).discovery.tasks
            listed = {task.id for task in saved if task.service_id == replicas[0].service_id}
            rules = (node.sh("nft", f"list table ip {name}") for name in ("swarmd", "swarmd-vip"))
            sizes = (max(re.findall(r"numgen inc mod (\d)", text), default="0") for text in rules)
            return listed == {task.id for task in replicas} and {*sizes} == {str(len(replicas))}

        wait(lambda: all(map(is_routed, self.nodes)), f"{len(replicas)} backends")

    def traffic(self):
        return traffic(self._client, [(f"{node.host.address}:8080", "/") for node in self.nodes])


def send_signal(task: api.Task, signum: int) -> None:
    assert task.status.container.pid > 1
    os.kill(task.status.container.pid, signum)


def wait_responses(counts: Counter[str], replicas: list[api.Task]) -> None:
    before = {task.id: counts[task.id] for task in replicas}
    wait(lambda: all(counts[key] > count + 6 for key, count in before.items()), "responses")


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    with lan() as net, contextlib.ExitStack() as stack:
        engines = [stack.enter_context(docker_host(net)) for _ in range(3)]
        for engine in engines:
            engine.api.tag("busybox", IMAGE)
        manager, *workers = (stack.enter_context(DockerBackedNode(engine)) for engine in engines)
        manager.run()
        for worker in workers:
            worker.join(manager.address, manager.worker_token)
        cluster = Cluster([manager, *workers], net.host(), tmp_path_factory.mktemp("web"))
        cluster.ctl("network", "create", "app")
        flags = ("--name=db", "--network=app", "--stop-signal=KILL", "--detach")
        cluster.ctl("service", "create", *flags, IMAGE, "busybox", "httpd", "-fp", "5432")
        yield cluster


@pytest.mark.parametrize("action", ["restart", "withdraw"])
def test_hung_replica_gets_no_new_connection(cluster, image, action):
    # The node-loss policy prevents a replacement during the grace period.
    flags = ("--health-http=80/", f"--health-action={action}", "--node-loss=never")
    with cluster.serving(image, *flags) as replicas:
        hung, *healthy = replicas
        send_signal(hung, signal.SIGSTOP)
        cluster.wait_replicas("2/3")
        cluster.wait_routed(healthy)
        with cluster.traffic() as counts:
            wait_responses(counts, healthy)
            assert hung.id not in counts
            assert (
                "Unhealthy"
                in cluster.ctl("service", "ps", "web", "--format={{.CurrentState}}").splitlines()
            )
            assert "2 RUNNING, 1 UNHEALTHY" in cluster.ctl("explain", "--trace", "web")
            wait(lambda: cluster.local_states(hung.node_id) == ["unhealthy"], "swarmd status")
            if action == "withdraw":
                send_signal(hung, signal.SIGCONT)
                wait_responses(counts, replicas)


def test_database_outage_restarts_nothing_and_fails_no_request(cluster, image):
    flags = ("--health-http=80/cgi-bin/up", "--health-action=withdraw")
    with cluster.serving(image, *flags) as replicas, cluster.traffic() as counts:
        for command, expected in (("stop", "0/3"), ("start", "3/3")):
            cluster.ctl("service", command, "--detach", "db")
            cluster.wait_replicas(expected)
            wait_responses(counts, replicas)
        processes = {task.id: task.status.container.pid for task in replicas}
        assert processes == {task.id: task.status.container.pid for task in cluster.tasks()}

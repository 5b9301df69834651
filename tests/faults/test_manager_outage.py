"""A real worker keeps host processes and containers running while its manager is unavailable."""

import contextlib
import os
import signal
import subprocess
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

import pytest

from swarmd import api
from swarmd.api import conditions
from tests.fakes.running_node import freeze
from tests.interop.docker_hosts import DockerHost, docker_host
from tests.support.network.networks import Lan, NetNode, lan
from tests.support.nodes.cluster import wait
from tests.support.objects import builders

pytestmark = pytest.mark.timeout(240)

IMAGES = ("host", "busybox")
NodeState = api.NodeStatus.State
SECRET = "outage-secret-7f3a"


@dataclass
class Cluster:
    """A drained manager and one worker. Tasks log their starts and stops to files in `events`."""

    network: Lan
    manager: NetNode
    worker: NetNode
    docker: DockerHost
    events: Path = Path()

    def ctl(self, *arguments: str) -> str:
        result = self.manager.ctl(*arguments)
        assert result.returncode == 0, result.stderr
        return result.stdout

    def create(self, name, image, *flags, setup="true", on_stop="true") -> api.Task:
        """Create a service that exits with 0 on SIGTERM, and with 1 when `crash` is called."""
        script = (
            f"cd {self.events}; trap '{on_stop}; echo {name} >>stops; exit 0' TERM; {setup};"
            f" echo run >>{name}; echo run $(wc -l <{name});"
            f" until [ -e {name}.crash ]; do sleep 0.1; done; rm {name}.crash; exit 1"
        )
        if image != "host":
            flags += (f"--mount=type=bind,source={self.events},target={self.events}",)
        flags += ("--detach", f"--name={name}", "--restart-delay=100ms")
        service_id = self.ctl("service", "create", *flags, image, "sh", "-c", script).strip()
        self.manager.wait_running(service_id, 1)
        self.wait_runs(name, 1)
        return self.manager.tasks(service_id)[0]

    def lines(self, name: str) -> list[str]:
        path = self.events / name
        return path.read_text().splitlines() if path.exists() else []

    def crash(self, name: str) -> None:
        (self.events / f"{name}.crash").touch()

    def wait_runs(self, name: str, count: int) -> None:
        wait(lambda: len(self.lines(name)) == count, f"run {count} of {name}")

    def live_task_ids(self) -> set[str]:
        return self.docker.task_ids() | set(self.worker.task_processes().values())

    def wait_converged(self, count: int) -> None:
        def is_converged() -> bool:
            running = self.manager.running().keys()
            return len(running) == count and running == self.live_task_ids()

        self.manager.wait_state(self.worker.id, NodeState.READY)
        wait(is_converged, "the worker to run exactly the assigned tasks")

    def wait_reported(self, task: api.Task, count: int) -> None:
        def reported() -> list[tuple[int, int]]:
            statuses = [replica.status for replica in self.manager.tasks(task.service_id)]
            return [(status.state, conditions.local_restarts(status)) for status in statuses]

        wait(lambda: reported() == [(api.TaskState.RUNNING, count)], "the restart report")

    def shut_down_worker(self) -> None:
        # A subprocess, so that the network cleanup runs in the worker's namespace.
        command = self.worker.argv("stop", "--tasks")
        subprocess.run(command, env=self.worker.environment, check=True, timeout=90)

    @contextlib.contextmanager
    def manager_stopped(self) -> Iterator[None]:
        os.kill(self.manager.pid, signal.SIGTERM)
        self.manager.wait_exit()
        try:
            yield
        finally:
            self.manager.run()

    def wait_http(self, port: int) -> None:
        url = f"http://{self.worker.host.address}:{port}/{IMAGES[0]}"
        command = self.manager.host.enter("timeout", "2", "busybox", "wget", "-Yoff", "-qO-", url)
        wait(
            lambda: b"run" in subprocess.run(command, capture_output=True, check=False).stdout, url
        )


@pytest.fixture(scope="module")
def shared_cluster() -> Iterator[Cluster]:
    with lan() as network, docker_host(network) as docker, NetNode(network.host()) as manager:
        engines = ("--engine-addr=supervisor://", f"--engine-addr={docker.address}")
        with NetNode(docker.host, *engines) as worker:
            del worker.environment["SWARMD_NETWORKS"]
            manager.run()
            manager.set_heartbeat_period(2)
            worker.join(manager.address, manager.worker_token)
            cluster = Cluster(network, manager, worker, docker)
            cluster.ctl("node", "update", "--availability=drain", manager.id)
            spec = builders.secret("key").spec
            spec.data = SECRET.encode()
            manager.call("CreateSecret", api.CreateSecretRequest(spec=spec))
            yield cluster


@pytest.fixture
def cluster(shared_cluster: Cluster, tmp_path: Path) -> Iterator[Cluster]:
    shared_cluster.events = tmp_path
    shared_cluster.worker.clear_log()
    yield shared_cluster
    print(shared_cluster.worker.log)  # noqa: T201  shown if the test fails
    for service_id in {task.service_id for task in shared_cluster.manager.tasks()}:
        shared_cluster.manager.ctl("service", "rm", service_id)
    shared_cluster.wait_converged(0)


def test_restarts_keep_id_secrets_and_logs_while_the_manager_is_stopped(cluster: Cluster):
    setup = "echo $(cat ${CREDENTIALS_DIRECTORY:-/run/secrets}/key) >>secrets"
    flags = ("--secret=key", "--health-cmd=true", "--health-interval=500ms")
    created = [cluster.create(image, image, *flags, setup=setup) for image in IMAGES]
    with cluster.manager_stopped():
        for run in (2, 3):
            for name in IMAGES:
                cluster.crash(name)
                cluster.wait_runs(name, run)
        wait(lambda: "no manager is reachable" in cluster.worker.swarmd("status").stdout)
    assert cluster.lines("secrets") == [SECRET] * 6
    for task in created:
        cluster.wait_reported(task, 2)
        logs = cluster.ctl("service", "logs", "--raw", task.service_id)
        assert logs.splitlines() == ["run 1", "run 2", "run 3"]


def test_crash_is_restarted_while_the_manager_hangs(cluster: Cluster):
    for image in IMAGES:
        cluster.create(image, image)
    parent_pid, manager_pid = cluster.manager.pid, cluster.manager.worker_pid("manager")
    try:
        for pid in (parent_pid, manager_pid):
            freeze(pid)
        for name in IMAGES:
            cluster.crash(name)
        for name in IMAGES:
            cluster.wait_runs(name, 2)
    finally:
        # The parent may kill the unresponsive manager as soon as it resumes. Avoid that race.
        os.kill(manager_pid, signal.SIGKILL)
        os.kill(parent_pid, signal.SIGCONT)
    cluster.manager.wait_ready(without=manager_pid)
    cluster.wait_converged(2)


def test_pinned_task_survives_a_partition_and_movable_task_is_replaced(cluster: Cluster):
    pinned = [cluster.create(image, image, "--label=swarmd.pin=true") for image in IMAGES]
    movable = cluster.create("movable", "host")
    with cluster.network.partition(cluster.worker.host):
        cluster.crash("movable")
        cluster.wait_runs("movable", 2)
        cluster.manager.wait_state(cluster.worker.id, NodeState.DOWN)
        wait(lambda: "no session" in cluster.worker.log, "the end of the session")
        for name in IMAGES:
            cluster.crash(name)
            cluster.wait_runs(name, 2)
        wait(lambda: movable.id not in cluster.manager.running(), "the end of the node-loss delay")
    cluster.wait_converged(3)
    for task in pinned:
        cluster.wait_reported(task, 1)
    assert movable.id not in cluster.live_task_ids()


@pytest.mark.parametrize("is_clean", [True, False], ids=["shutdown", "power-cut"])
def test_reboot_without_a_manager_resumes_immovable_tasks(cluster: Cluster, is_clean: bool):
    network = f"backend-{int(is_clean)}"
    cluster.ctl("network", "create", "--driver=overlay", network)
    flags = ("--mode=global", f"--network={network}")
    serve = "{ busybox httpd -f -p ${PORT:-8000} & }"
    for port, image in enumerate(IMAGES, 8080):
        cluster.create(image, image, *flags, f"--publish={port}:8000", setup=serve)
        cluster.wait_http(port)
    fetch = "until timeout 2 busybox wget -qO- http://busybox:8000/host; do sleep 0.2; done"
    cluster.create("client", "host", *flags, setup=fetch)
    cluster.create("movable", "host", "--node-loss=never")
    cluster.create("vault", "host", "--label=swarmd.pin=true", "--secret=key")
    if is_clean:
        cluster.shut_down_worker()
    with cluster.manager_stopped():
        cluster.worker.kill_all()
        cluster.docker.stop()
        cluster.docker.start()
        cluster.worker.run()
        for name in (*IMAGES, "client"):
            cluster.wait_runs(name, 2)
        for port in (8080, 8081):
            cluster.wait_http(port)
        wait(lambda: "vault.1 needs secret key" in cluster.worker.swarmd("status").stdout)
        assert cluster.lines("movable") == cluster.lines("vault") == ["run"]
        search = ["grep", "-rlsa", SECRET, str(cluster.worker.state_dir)]
        assert subprocess.run(search, capture_output=True, check=False).stdout == b""
    cluster.wait_converged(5)


def test_shutdown_is_ordered_reported_and_uses_no_attempt(cluster: Cluster):
    flags = ("--restart-condition=on-failure", "--restart-max-attempts=1")
    cluster.create("db", "host", *flags)
    cluster.create("app", "busybox", *flags, "--label=swarmd.depends-on=db", on_stop="sleep 0.5")
    cluster.create("proxy", "host", *flags, "--label=swarmd.depends-on=app", on_stop="sleep 1")
    node_id = cluster.worker.id
    for run in (2, 3):
        cluster.shut_down_worker()
        state, running = cluster.manager.node(node_id).status.state, cluster.manager.running()
        cluster.worker.run()
        assert (state, running) == (NodeState.DOWN, {})
        for name in ("db", "app", "proxy"):
            cluster.wait_runs(name, run)
    assert cluster.lines("stops") == ["proxy", "app", "db"] * 2

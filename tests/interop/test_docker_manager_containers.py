"""A swarmd worker runs both containers and host processes for a Docker Engine manager."""

import contextlib
import re
from collections.abc import Iterator

import pytest

from tests.interop.docker_hosts import DockerHost, docker_host
from tests.support.network.networks import Lan, NetNode, lan
from tests.support.nodes.cluster import wait

pytestmark = pytest.mark.interop

SERVICES = ("container", "process")
"""The names of a container service and a host process service."""


@pytest.fixture(scope="module")
def net() -> Iterator[Lan]:
    with lan() as network:
        yield network


@pytest.fixture(scope="module")
def docker(net: Lan) -> Iterator[DockerHost]:
    """Provide a drained Docker Engine manager."""
    with docker_host(net) as daemon:
        daemon.docker("swarm", "init", f"--advertise-addr={daemon.host.address}")
        daemon.docker("node", "update", "--availability=drain", daemon.node_id)
        yield daemon


@pytest.fixture(scope="module")
def engine(net: Lan) -> Iterator[DockerHost]:
    """Provide a standalone Docker Engine on the worker's host."""
    with docker_host(net) as daemon:
        yield daemon


@pytest.fixture(scope="module")
def worker(docker: DockerHost, engine: DockerHost) -> Iterator[NetNode]:
    engines = ("--engine-addr=supervisor://", f"--engine-addr={engine.address}")
    with NetNode(engine.host, *engines) as node:
        node.join(docker.manager_address, docker.token())
        yield node


def create(docker: DockerHost, name: str, *args: str) -> None:
    """Create a service whose last argument is a shell script. The name selects the image."""
    *options, script = args
    image = "host" if name.startswith("process") else "busybox"
    docker.docker(
        "service", "create", "--detach", "--no-resolve-image", "--stop-grace-period=1s",
        f"--name={name}", *options, image, "sh", "-c", script,
    )  # fmt: skip


@contextlib.contextmanager
def create_both(
    docker: DockerHost, worker: NetNode, engine: DockerHost, *args: str
) -> Iterator[None]:
    """Run one service of each kind until the block exits."""
    for name in SERVICES:
        create(docker, name, *args)
    try:
        yield
    finally:
        docker.docker("service", "rm", *SERVICES)
        wait(lambda: counts(worker, engine) == (0, 0), "all tasks to exit")


def running_ids(worker: NetNode, engine: DockerHost) -> set[str]:
    """Return the IDs of tasks with a live container or process."""
    return engine.task_ids() | set(worker.task_processes().values())


def counts(worker: NetNode, engine: DockerHost) -> tuple[int, int]:
    """Return the number of running containers and host process tasks."""
    return len(engine.task_ids()), len(set(worker.task_processes().values()))


def wait_both(docker: DockerHost, worker: NetNode, engine: DockerHost, count: int) -> None:
    """Wait until `count` tasks of each kind are running and reported to the manager."""
    wait(lambda: counts(worker, engine) == (count, count), f"{count} of each kind")
    for name in SERVICES:
        wait(lambda name=name: docker.running(name) == count, f"{count} of {name} running tasks")


@pytest.fixture
def services(docker: DockerHost, worker: NetNode, engine: DockerHost) -> Iterator[None]:
    with create_both(docker, worker, engine, "--replicas=2", "echo hello; exec sleep 1000"):
        wait_both(docker, worker, engine, 2)
        yield


def test_docker_lists_tasks_on_worker(docker, worker, engine, services):
    assert "Ready" == docker.node_state(worker.id)
    for name in SERVICES:
        output = docker.docker("service", "ps", name, "--format", "{{.Node}} {{.CurrentState}}")
        lines = output.splitlines()
        assert 2 == len(lines)
        assert all(line.startswith(f"{worker.host.name} Running") for line in lines)


def test_docker_reads_logs(docker, worker, engine, services):
    for name in SERVICES:
        lines = re.compile(rf"^{name}\.[12]\.\w+@{worker.host.name} +\| hello$", re.MULTILINE)
        wait(lambda n=name, f=lines: 2 == len(f.findall(docker.logs(n))), f"{name} logs")
    assert "deserializ" not in worker.log


def test_container_id_is_reported(docker, worker, engine, services):
    (task, *_) = docker.docker("service", "ps", "-q", "container").split()
    format_args = "{{.Status.ContainerStatus.ContainerID}}"
    container_id = docker.docker("inspect", "--type=task", "--format", format_args, task).strip()
    assert container_id in engine.docker("ps", "-q", "--no-trunc").split()


def test_services_scale(docker, worker, engine, services):
    for replicas in (3, 1):
        docker.docker("service", "scale", "--detach", *(f"{name}={replicas}" for name in SERVICES))
        wait_both(docker, worker, engine, replicas)


def test_update_replaces_tasks(docker, worker, engine, services):
    before = running_ids(worker, engine)
    for name in SERVICES:
        docker.docker("service", "update", "--detach", "--no-resolve-image", "--env-add=A=b", name)
    wait(lambda: not before & running_ids(worker, engine), "other tasks")
    wait_both(docker, worker, engine, 2)


def test_drain_and_activate(docker, worker, engine, services):
    docker.docker("node", "update", "--availability=drain", worker.id)
    wait(lambda: counts(worker, engine) == (0, 0), "none")
    docker.docker("node", "update", "--availability=active", worker.id)
    wait_both(docker, worker, engine, 2)


def test_tasks_read_secrets_and_configs(docker, worker, engine):
    docker.docker("secret", "create", "colour", "-", stdin="blue-secret")
    template = ("config", "create", "--template-driver=golang", "tint", "-")
    docker.docker(*template, stdin="blue-{{.Service.Name}}")
    options = ("--secret=colour", "--config=source=tint,target=tint")
    script = (
        'cd "${CREDENTIALS_DIRECTORY:-/run/secrets}"; cat colour; echo;'
        ' cat "${CREDENTIALS_DIRECTORY:-}/tint"; echo; exec sleep 1000'
    )
    with create_both(docker, worker, engine, *options, script):
        for name in SERVICES:
            wait(lambda n=name: f"blue-{n}" in docker.logs(n), f"{name} logs")
            assert "blue-secret" in docker.logs(name)
    docker.docker("secret", "rm", "colour")
    docker.docker("config", "rm", "tint")


def test_global_services_run_on_worker(docker, worker, engine):
    with create_both(docker, worker, engine, "--mode=global", "exec sleep 1000"):
        wait_both(docker, worker, engine, 1)


def test_exit_codes_are_reported(docker, worker, engine):
    format_args = ("--no-trunc", "--format", "{{.CurrentState}} {{.Error}}")
    with create_both(docker, worker, engine, "--restart-condition=none", "exit 3"):
        for name in SERVICES:
            wait(
                lambda n=name: "Failed" in docker.docker("service", "ps", n, *format_args),
                "the failure",
            )
            assert "(3)" in docker.docker("service", "ps", name, *format_args)


def test_published_port_is_reachable_and_reported(docker, worker, engine):
    web = "echo found > /tmp/index.html; exec httpd -f -p 80 -h /tmp"
    create(docker, "container-web", "--publish=mode=host,target=80,published=8080", web)
    wait(lambda: docker.running("container-web") == 1, "a running task")
    assert "*:8080->80/tcp" in docker.docker(
        "service", "ps", "container-web", "--format={{.Ports}}"
    )
    address = f"http://{worker.host.address}:8080/"
    assert "found" in docker.run_in_network("busybox", "wget", "-q", "-O", "-", address)
    docker.docker("service", "rm", "container-web")
    wait(lambda: counts(worker, engine) == (0, 0), "the task to exit")


def test_unhealthy_container_fails(docker, worker, engine):
    checks = ("--health-cmd=false", "--health-interval=1s", "--health-retries=1")
    create(docker, "container-failing", "--restart-delay=1s", *checks, "exec sleep 1000")
    format_args = ("--no-trunc", "--format", "{{.CurrentState}} {{.Error}}")
    wait(
        lambda: "unhealthy" in docker.docker("service", "ps", "container-failing", *format_args),
        "the task to exit",
    )
    assert 0 == docker.running("container-failing")
    docker.docker("service", "rm", "container-failing")
    wait(lambda: counts(worker, engine) == (0, 0), "the task to exit")


def test_engine_crash_replaces_only_containers(docker, worker, engine, services):
    processes = worker.task_processes()
    engine.kill()
    engine.start()
    wait_both(docker, worker, engine, 2)
    assert processes == worker.task_processes()


@pytest.fixture
def fast_heartbeats(docker: DockerHost) -> Iterator[None]:
    """Make the manager mark a node as down after three seconds."""
    docker.docker("swarm", "update", "--dispatcher-heartbeat=1s")
    yield
    docker.docker("swarm", "update", "--dispatcher-heartbeat=5s")


@pytest.mark.usefixtures("services", "fast_heartbeats")
def test_replaced_tasks_stop_after_long_partition(net, docker, worker, engine):
    lost = running_ids(worker, engine)
    with net.partition(worker.host):
        wait(lambda: docker.node_state(worker.id) == "Down", "state Down")
        wait(lambda: docker.running("container") == docker.running("process") == 0, "replacements")
        assert lost == running_ids(worker, engine)
    wait(lambda: docker.node_state(worker.id) == "Ready", "state Ready")
    wait(lambda: not lost & running_ids(worker, engine), "the replaced tasks to exit")
    wait_both(docker, worker, engine, 2)


def test_leave_after_removal_cleans_up_all_tasks(docker, worker, engine):
    with contextlib.ExitStack() as cleanup:
        for name in SERVICES:
            create(docker, name, "--replicas=2", "exec sleep 1000")
            cleanup.callback(docker.docker, "service", "rm", name)
        wait_both(docker, worker, engine, 2)
        docker.docker("node", "rm", "--force", worker.id)
        wait(lambda: "this node was removed from the swarm" in worker.log, "the removal message")
        result = worker.swarmd("leave")
        assert 0 == result.returncode, result.stderr
        assert (0, 0) == counts(worker, engine)
        assert "" == engine.docker("ps", "-aq").strip()

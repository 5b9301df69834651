"""Services that are invalid, fail to start, ignore signals or fork daemons."""

import os
import signal
import time
from collections.abc import Iterator
from pathlib import Path

import grpc
import pytest

from swarmd import api
from tests.fakes.running_node import is_alive
from tests.support.nodes.cluster import RealNode, wait
from tests.support.objects import builders

pytestmark = [pytest.mark.faults, pytest.mark.timeout(120)]

# Daemonizes with a double fork. With "clean", the daemon also clears its environment.
DAEMON = """
import os, sys, time
if os.fork() == 0:
    os.setsid()
    if os.fork() == 0:
        open(sys.argv[1], "w").write(str(os.getpid()))
        os.execve("/bin/sleep", ["sleep", "300"], {} if sys.argv[2] == "clean" else os.environ)
    os._exit(0)
time.sleep(300)
"""


@pytest.fixture(scope="module")
def node() -> Iterator[RealNode]:
    with RealNode() as real_node:
        real_node.run()
        yield real_node


@pytest.mark.parametrize(
    ("flags", "field"),
    [
        (["--name", "two words"], "name must be valid"),
        (["--name", "small", "--memory-limit", "1k"], "invalid memory value 1024"),
        (["--name", "picky", "--constraint", "node.id"], "constraint expected one operator"),
    ],
)
def test_swarmctl_reports_invalid_service_in_one_line(
    node: RealNode, flags: list[str], field: str
) -> None:
    result = node.ctl("service", "create", "--image", "host", "--command", "true", *flags)
    assert (1, "") == (result.returncode, result.stdout)
    assert 1 == len(result.stderr.splitlines())
    assert f"Error: {field}" in result.stderr


def test_invalid_service_returns_swarmkit_error_and_is_not_stored(node: RealNode) -> None:
    spec = builders.service(name="no-image").spec
    spec.task.container.image = ""
    with pytest.raises(grpc.RpcError) as caught:
        node.call("CreateService", api.CreateServiceRequest(spec=spec))
    assert grpc.StatusCode.INVALID_ARGUMENT == caught.value.code()
    assert "ContainerSpec: image reference must be provided" == caught.value.details()
    services = node.call("ListServices", api.ListServicesRequest()).services
    assert "no-image" not in {service.spec.annotations.name for service in services}


def first_final_status(node: RealNode, service: str) -> api.TaskStatus:
    """Wait for the service's first task to finish and return its status."""
    wait(lambda: finished_tasks(node, service), "a finished task")
    return finished_tasks(node, service)[0].status


def finished_tasks(node: RealNode, service: str) -> list[api.Task]:
    tasks = [task for task in node.tasks(service) if task.status.state > api.TaskState.RUNNING]
    return sorted(tasks, key=lambda task: int(task.meta.version.index))


def test_unknown_user_is_rejected(node: RealNode) -> None:
    service = node.create_service("true", user="nosuchuser")
    status = first_final_status(node, service)
    assert api.TaskState.REJECTED == status.state
    assert "user: there is no user nosuchuser on this host" == status.err
    node.remove_service(service)


def test_swarmctl_reports_why_service_failed_to_start(node: RealNode) -> None:
    args = ["--name", "lost", "--image", "host", "--command", "/no/such/command"]
    result = node.ctl("service", "create", *args)
    assert (1, True) == (result.returncode, "/no/such/command" in result.stderr), result.stderr
    status = first_final_status(node, result.stdout.split()[0])
    assert (api.TaskState.REJECTED, True) == (status.state, "/no/such/command" in status.err)
    assert 0 == node.ctl("service", "rm", "lost").returncode


def test_crash_loop_backs_off_and_is_reported(node: RealNode) -> None:
    service = node.create_service("sh", "-c", "exit 3")
    seen: dict[int, api.Task] = {}

    def has_fourth_restart() -> bool:
        for task in node.tasks(service):
            failures = int(task.annotations.labels.get("swarmd.restart.failures", 0))
            seen.setdefault(failures, task)
        return 4 in seen and any("crash-looping" in message for message in messages(node, service))

    wait(has_fourth_restart, "a fourth restart")
    delays = [float(seen[n].annotations.labels["swarmd.restart.delay"]) for n in (2, 3, 4)]
    assert sorted(delays) == delays  # jitter is less than the doubling
    assert delays[-1] > 2 * delays[0]
    first = first_final_status(node, service)
    assert (api.TaskState.FAILED, "task: non-zero exit (3)") == (first.state, first.err)
    node.remove_service(service)


def messages(node: RealNode, service: str) -> list[str]:
    return [task.status.message for task in node.tasks(service)]


def test_task_ignoring_stop_signal_is_killed_after_grace_period(node: RealNode) -> None:
    ready = node.root / "ignores"
    script = f"trap '' TERM; touch {ready}; while :; do sleep 0.1; done"
    spec = api.ContainerSpec()
    spec.stop_grace_period.FromMilliseconds(1500)
    service = node.create_service("sh", "-c", script, stop_grace_period=spec.stop_grace_period)
    (pid,) = node.wait_running(service, 1).values()
    wait(ready.exists, "the trap")
    start = time.monotonic()
    node.remove_service(service)
    assert not is_alive(pid)
    assert time.monotonic() - start > 1.4  # the grace period was honoured


@pytest.mark.parametrize("marks", ["kept", "clean"])
def test_forked_daemon_is_killed_with_its_service(node: RealNode, marks: str) -> None:
    file = node.root / f"daemon-{marks}"
    service = node.create_service("python3", "-c", DAEMON, str(file), marks)
    (main,) = node.wait_running(service, 1).values()
    wait(lambda: file.exists() and is_sleep(file), "the daemon")
    daemon = int(file.read_text())
    try:
        node.remove_service(service)
        wait(lambda: not is_alive(main) and not is_alive(daemon), "both processes to exit")
        assert main not in node.task_processes()
    finally:
        if is_alive(daemon):
            os.kill(daemon, signal.SIGKILL)  # the node's cleanup cannot find it


def is_sleep(file: Path) -> bool:
    text = file.read_text()
    return bool(text) and Path(f"/proc/{text}/cmdline").read_bytes().startswith(b"sleep")

"""`swarmd stop` leaves tasks running, and `swarmd stop --tasks` stops everything."""

import os
import signal
from concurrent.futures import ThreadPoolExecutor

import pytest

from swarmd.api import times
from swarmd.errors import ExitStatus
from tests.fakes.running_node import freeze
from tests.support.nodes.cluster import RealNode, wait

pytestmark = [pytest.mark.faults, pytest.mark.timeout(120)]

# Ignores its stop signal, and has a child that left its session.
STUBBORN = "trap '' TERM; setsid sleep 1000 & while :; do sleep 0.1; done"


def test_stop_leaves_tasks_for_next_start_to_adopt(node: RealNode) -> None:
    node.start()
    service = node.create_service("sleep", "1000", replicas=5)
    pids = node.wait_running(service, 5)
    result = node.swarmd("stop")
    assert (0, "swarmd is stopped") == (result.returncode, result.stdout.splitlines()[0])
    assert "5 processes are still running" in result.stdout
    assert {pid: task for task, pid in pids.items()} == node.task_processes()
    assert ExitStatus.STOPPED == node.swarmd("status").returncode
    assert not [line for line in node.processes().values() if "workers." in line]
    node.start()
    wait(lambda: pids == node.running(service), "the original tasks")
    assert {pid: task for task, pid in pids.items()} == node.task_processes()
    assert pids.keys() == {task.id for task in node.tasks(service)}


@pytest.mark.parametrize("command", ["start", "run"])
def test_stop_with_tasks_leaves_no_processes(node: RealNode, command: str) -> None:
    getattr(node, command)()
    cooperative = node.create_service("sleep", "1000", replicas=3)
    grace = times.duration(0.5)
    stubborn = node.create_service("sh", "-c", STUBBORN, stop_grace_period=grace)
    node.wait_running(cooperative, 3)
    node.wait_running(stubborn, 1)
    result = node.swarmd("stop", "--tasks")
    assert (0, "swarmd is stopped\n") == (result.returncode, result.stdout)
    wait(lambda: not node.processes(), "all processes to exit")
    assert not node.socket.exists()
    assert [] == node.cgroups()
    again = node.swarmd("stop", "--tasks")
    assert (0, "swarmd is not running\n") == (again.returncode, again.stdout)


def test_services_restart_after_stop_with_tasks(node: RealNode) -> None:
    node.start()
    service = node.create_service("sleep", "1000", replicas=3)
    before = node.wait_running(service, 3)
    assert 0 == node.swarmd("stop", "--tasks").returncode
    node.start()
    after = node.wait_running(service, 3, exclude=before)  # replacements have new IDs
    assert set(after.values()) == node.task_processes().keys()


def test_stop_waits_for_orphaned_subprocesses(node: RealNode) -> None:
    node.run()
    agent = node.worker_pid("agent")
    freeze(agent)
    os.kill(node.pid, signal.SIGKILL)
    assert -signal.SIGKILL == node.wait_exit()  # SIGKILL is asynchronous
    assert "its parent was killed" in node.swarmd("status").stdout
    with ThreadPoolExecutor(1) as pool:
        stopping = pool.submit(node.swarmd, "stop")
        with pytest.raises(TimeoutError):
            stopping.result(2)
        os.kill(agent, signal.SIGCONT)
        result = stopping.result(30)
    assert (0, "swarmd is stopped\n") == (result.returncode, result.stdout)

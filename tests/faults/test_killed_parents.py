"""Tasks are adopted or replaced, never duplicated, after the parent or supervisord is killed."""

import concurrent.futures
import os
import signal
import time

import pytest

from swarmd.errors import ExitStatus
from tests.fakes.running_node import freeze, is_alive
from tests.support.nodes.cluster import RealNode, wait

pytestmark = [pytest.mark.faults, pytest.mark.timeout(180)]

SUBPROCESSES = ("manager", "agent")


def test_supervisord_restarts_killed_parent_and_tasks_are_adopted(node: RealNode) -> None:
    node.start()
    service = node.create_service("sleep", "1000", replicas=5)
    pids = node.wait_running(service, 5)
    parent, children = node.pid, [node.worker_pid(name) for name in SUBPROCESSES]
    os.kill(parent, signal.SIGKILL)
    wait(lambda: not any(map(is_alive, children)), "the subprocesses to exit")
    node.wait_ready(without=parent)
    assert_adopted(node, service, pids)
    assert 0 == node.swarmd("status").returncode


def test_tasks_are_adopted_after_foreground_parent_is_killed(
    node: RealNode,
) -> None:
    node.run()
    service = node.create_service("sleep", "1000", replicas=5)
    pids = node.wait_running(service, 5)
    os.kill(node.pid, signal.SIGKILL)
    second = node.run()  # waits for the old subprocesses to exit
    assert_adopted(node, service, pids)
    second.send_signal(signal.SIGTERM)
    assert ExitStatus.CLEAN == second.wait(30)
    assert set(pids.values()) == node.task_processes().keys()


def assert_adopted(node: RealNode, service: str, pids: dict[str, int]) -> None:
    wait(lambda: pids == node.running(service), "the original tasks")
    assert {pid: task for task, pid in pids.items()} == node.task_processes()
    assert pids.keys() == {task.id for task in node.tasks(service)}


@pytest.mark.parametrize("early", [True, False], ids=["during-shutdown", "after-shutdown"])
def test_start_after_supervisord_is_killed_leaves_no_orphans(node: RealNode, early: bool) -> None:
    node.start()
    service = node.create_service("sleep", "1000", replicas=5)
    before = node.wait_running(service, 5)
    parent, children = node.pid, [node.worker_pid(name) for name in SUBPROCESSES]
    agent = node.worker_pid("agent")
    if early:
        freeze(agent)
    os.kill(node.supervisord_pid(), signal.SIGKILL)
    wait(lambda: not any(map(is_alive, before.values())), "the tasks to exit")
    wait(lambda: early or not node.is_locked(), "swarmd to exit")
    with concurrent.futures.ThreadPoolExecutor(1) as pool:
        starting = pool.submit(node.start)
        if early:
            wait(lambda: "stopping" == node.report["phase"], "shutdown to begin")
            time.sleep(1)  # let `swarmd start` observe the stopping node
            os.kill(agent, signal.SIGCONT)
        starting.result()
    assert not is_alive(parent)
    assert not any(map(is_alive, children))
    after = node.wait_running(service, 5, exclude=before)  # replacements have new IDs
    assert {pid: task for task, pid in after.items()} == node.task_processes()
    assert 1 == sum("supervisord -c" in line for line in node.processes().values())

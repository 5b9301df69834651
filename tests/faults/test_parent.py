"""A node recovers and leaves no orphans if its parent or subprocesses are killed or hang."""

import fcntl
import os
import signal
import time

import pytest

from swarmd.errors import ExitStatus
from tests.fakes.running_node import SHORT_TIMEOUTS, RunningNode, freeze, is_alive
from tests.support.host.polling import eventually

pytestmark = pytest.mark.faults
SUBPROCESSES = ("agent", "manager")


def is_unlocked(state_dir) -> bool:
    descriptor = os.open(state_dir / "swarmd.lock", os.O_RDWR)
    try:
        fcntl.flock(descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
    except BlockingIOError:
        return False
    finally:
        os.close(descriptor)
    return True


@pytest.mark.parametrize("name", SUBPROCESSES)
def test_hung_subprocess_is_replaced(tmp_path, name):
    with RunningNode(tmp_path, limits=SHORT_TIMEOUTS) as node:
        node.wait_ready()
        pid = node.worker_pid(name)
        os.kill(pid, signal.SIGUSR1)
        node.wait_restarted(name, pid)
        assert not is_alive(pid)


def test_suspended_parent_keeps_its_subprocesses(tmp_path):
    with RunningNode(tmp_path, limits=SHORT_TIMEOUTS) as node:
        node.wait_ready()
        before = [node.worker_pid(name) for name in SUBPROCESSES]
        node.signal(signal.SIGSTOP)
        time.sleep(2.5)  # longer than the watchdog timeout
        node.signal(signal.SIGCONT)
        time.sleep(0.5)
        assert before == [node.worker_pid(name) for name in SUBPROCESSES]


def test_subprocesses_exit_when_parent_is_killed(tmp_path):
    with RunningNode(tmp_path) as node:
        node.wait_ready()
        pids = [node.worker_pid(name) for name in SUBPROCESSES]
        node.signal(signal.SIGKILL)
        eventually(lambda: not any(map(is_alive, pids)))
        eventually(lambda: is_unlocked(tmp_path))
        assert {"agent stopped", "manager stopped"} <= set(node.journal)


def test_hung_subprocess_exits_when_parent_is_killed(tmp_path):
    with RunningNode(tmp_path, limits={"alive_seconds": 60, "orphan_seconds": 1}) as node:
        node.wait_ready()
        pid = node.worker_pid("agent")
        os.kill(pid, signal.SIGUSR1)
        node.signal(signal.SIGKILL)
        eventually(lambda: not is_alive(pid))


def test_new_parent_waits_for_orphaned_subprocesses(tmp_path):
    with RunningNode(tmp_path, agent=["slow-stop"]) as first:
        first.wait_ready()
        first.signal(signal.SIGKILL)
        with RunningNode(tmp_path) as second:
            second.wait_ready()
            journal = second.journal
            assert journal.index("agent stopped") < journal.index("manager started", 2)
            second.signal(signal.SIGTERM)
            assert ExitStatus.CLEAN == second.wait()[0]


def test_new_parent_fails_if_orphans_do_not_exit(tmp_path):
    with RunningNode(tmp_path) as first:
        first.wait_ready()
        freeze(first.worker_pid("agent"))
        first.signal(signal.SIGKILL)
        with RunningNode(tmp_path) as second:
            status, lines = second.wait(20)
        assert ExitStatus.FAILED == status
        assert f"still locked by subprocesses of a killed swarmd, pid {first.pid}" in lines[-1]


def test_node_exits_if_subprocess_keeps_crashing(tmp_path):
    limits = {"short_lives": 3, "first_backoff_seconds": 0.1}
    with RunningNode(tmp_path, limits=limits) as node:
        node.wait_ready()
        for attempt in range(limits["short_lives"]):
            eventually(lambda: node.worker("agent")["state"] == "RUNNING")
            pid = node.worker_pid("agent")
            os.kill(pid, signal.SIGKILL)
            if attempt < limits["short_lives"] - 1:
                node.wait_restarted("agent", pid)
        status, lines = node.wait()
    assert ExitStatus.FAILED == status
    assert "agent cannot be kept running: killed by SIGKILL" in lines[-1]

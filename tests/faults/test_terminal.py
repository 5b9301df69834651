"""Press Ctrl+C in the daemon's terminal at each stage of its lifecycle."""

import signal
import time
from collections.abc import Iterator
from pathlib import Path

import pexpect
import pytest

from swarmd.errors import ExitStatus
from tests.fakes.running_node import freeze, is_alive
from tests.support.nodes.cluster import ROOT, RealNode, wait

pytestmark = [pytest.mark.faults, pytest.mark.timeout(120)]

SUBPROCESSES = ("manager", "agent")
BLOCK_IMPORT = """
import sys, time

def block(event, args):
    if event == "import" and args[0] == "click" and sys.argv[1:2] == ["run"]:
        print("importing click", flush=True)
        time.sleep(60)

sys.addaudithook(block)
"""


class Terminal:
    """`swarmd run` as the foreground process of a pty."""

    def __init__(self, node: RealNode) -> None:
        self.node = node
        command, *args = node.argv()
        self.screen = pexpect.spawn(
            command, args, env=node.environment, cwd=str(ROOT), encoding="utf-8", timeout=30
        )

    def interrupt(self) -> None:
        self.screen.sendintr()

    def wait_exit(self) -> tuple[int, str]:
        """Wait for the process and return its exit code and remaining output."""
        self.screen.expect(pexpect.EOF)
        self.screen.wait()
        assert "Traceback" not in self.screen.before
        return self.screen.exitstatus, self.screen.before

    def child_pids(self) -> list[int]:
        return [self.node.worker_pid(name) for name in SUBPROCESSES]


@pytest.fixture
def terminal(node: RealNode) -> Iterator[Terminal]:
    session = Terminal(node)
    yield session
    session.screen.close(force=True)


def assert_restarts(node: RealNode) -> None:
    """Check that the node starts and stops cleanly after the interruption."""
    process = node.run()
    process.send_signal(signal.SIGINT)
    assert ExitStatus.CLEAN == process.wait(30)


def test_ctrl_c_during_imports_exits_silently(node: RealNode, tmp_path: Path) -> None:
    (tmp_path / "sitecustomize.py").write_text(BLOCK_IMPORT)
    node.environment["PYTHONPATH"] = str(tmp_path)
    terminal = Terminal(node)
    terminal.screen.expect("importing click")
    terminal.interrupt()
    _, output = terminal.wait_exit()
    assert signal.SIGINT == terminal.screen.signalstatus
    assert "" == output.replace("^C", "").strip()
    terminal.screen.close()
    wait(lambda: not node.processes(), "the template process to exit")


def test_ctrl_c_before_subprocesses_start_exits_cleanly(terminal: Terminal) -> None:
    wait(lambda: terminal.node.report, "the parent's first report")
    terminal.interrupt()
    status, output = terminal.wait_exit()
    assert ExitStatus.CLEAN == status
    assert "node is ready" not in output
    assert not terminal.node.processes()
    assert_restarts(terminal.node)


def test_ctrl_c_during_cluster_creation_exits_cleanly(terminal: Terminal) -> None:
    terminal.screen.expect("created a new cluster")
    terminal.interrupt()
    assert ExitStatus.CLEAN == terminal.wait_exit()[0]
    assert_restarts(terminal.node)


def test_ctrl_c_when_ready_exits_cleanly_and_leaves_tasks(terminal: Terminal) -> None:
    terminal.screen.expect("node is ready")
    node, children = terminal.node, terminal.child_pids()
    service = node.create_service("sleep", "1000", replicas=3)
    pids = node.wait_running(service, 3)
    terminal.interrupt()
    status, output = terminal.wait_exit()
    assert ExitStatus.CLEAN == status
    assert "node is stopped" in output.splitlines()[-1]
    assert not any(map(is_alive, children))
    assert set(pids.values()) == node.task_processes().keys()


def test_second_ctrl_c_kills_subprocesses_and_leaves_tasks(terminal: Terminal) -> None:
    terminal.screen.expect("node is ready")
    node, children = terminal.node, terminal.child_pids()
    service = node.create_service("sleep", "1000", replicas=3)
    pids = node.wait_running(service, 3)
    freeze(children[1])  # stall the shutdown
    terminal.interrupt()
    terminal.screen.expect("stopping the node")
    time.sleep(0.3)  # an earlier signal would be treated as a duplicate
    terminal.interrupt()
    status, output = terminal.wait_exit()
    assert ExitStatus.FAILED == status
    assert "a second signal" in output.splitlines()[-1]
    assert not any(map(is_alive, children))
    assert set(pids.values()) == node.task_processes().keys()
    node.run()
    wait(lambda: pids == node.running(service), "the original tasks")


def test_rapid_double_ctrl_c_leaves_no_subprocesses(terminal: Terminal) -> None:
    terminal.screen.expect("node is ready")
    children = terminal.child_pids()
    terminal.interrupt()
    terminal.interrupt()
    assert terminal.wait_exit()[0] in {ExitStatus.CLEAN, ExitStatus.FAILED}
    assert not any(map(is_alive, children))
    assert_restarts(terminal.node)

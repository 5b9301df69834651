"""The real parent process, supervising minimal fake subprocesses."""

import json
import os
import signal
import socket
import subprocess
import sys
import tempfile
import time
from pathlib import Path

import pexpect
import psutil
import pytest

from swarmd.errors import ExitStatus
from tests.fakes.running_node import ROOT, RunningNode, is_alive
from tests.support.host.polling import eventually

MEBIBYTE = 1 << 20
SIGNAL_GAP_SECONDS = 0.3  # an earlier signal would be treated as a duplicate


def test_node_becomes_ready_and_stops_cleanly(tmp_path):
    with RunningNode(tmp_path) as node:
        node.wait_ready()
        node.signal(signal.SIGTERM)
        status, lines = node.wait()
    assert ExitStatus.CLEAN == status
    assert any("node is ready" in line for line in lines)
    assert "stopped" == node.report["phase"]


def test_agent_stops_before_manager(tmp_path):
    with RunningNode(tmp_path, agent=["slow-stop"]) as node:
        node.wait_ready()
        node.signal(signal.SIGTERM)
        node.wait()
    assert ["agent stopped", "manager stopped"] == node.journal[-2:]


def test_subprocess_is_killed_after_grace_period(tmp_path):
    with RunningNode(tmp_path, agent=["ignore-stop"], grace_seconds=0.3) as node:
        node.wait_ready()
        node.signal(signal.SIGTERM)
        status, lines = node.wait()
    assert ExitStatus.CLEAN == status
    assert any("did not stop within its grace period" in line for line in lines)


@pytest.mark.parametrize(
    ("behaviour", "limits", "status", "reason"),
    [
        ("refuse", {}, ExitStatus.CANNOT_BOOT, "manager cannot boot: invalid --listen-remote-api"),
        ("fail", {"failed_starts": 2}, ExitStatus.FAILED, "manager cannot be kept running"),
    ],
)
def test_node_exits_if_subprocess_cannot_start(tmp_path, behaviour, limits, status, reason):
    with RunningNode(tmp_path, manager=[behaviour], limits=limits) as node:
        exit_code, lines = node.wait()
    assert status == exit_code
    assert reason in lines[-1]
    assert reason in node.report["reason"]


def test_second_signal_kills_subprocesses(tmp_path):
    with RunningNode(tmp_path, agent=["ignore-stop"]) as node:
        node.wait_ready()
        pids = [node.worker_pid(name) for name in ("agent", "manager")]
        node.signal(signal.SIGTERM)
        eventually(lambda: node.worker("agent")["state"] == "STOPPING")
        time.sleep(SIGNAL_GAP_SECONDS)
        node.signal(signal.SIGTERM)
        status, lines = node.wait()
    assert ExitStatus.FAILED == status
    assert "a second signal" in lines[-1]
    assert not any(map(is_alive, pids))


def test_second_node_on_same_state_directory_is_rejected(tmp_path):
    with RunningNode(tmp_path) as first:
        first.wait_ready()
        with RunningNode(tmp_path) as second:
            status, lines = second.wait()
        assert ExitStatus.CANNOT_BOOT == status
        assert f"{tmp_path} is in use by another swarmd, pid {first.pid}" in lines[-1]
        assert first.report["ready"]
    assert 1 == first.journal.count("agent started")


def test_node_waiting_for_lock_can_be_stopped(tmp_path):
    with RunningNode(tmp_path) as first:
        first.wait_ready()
        with RunningNode(tmp_path) as second:
            eventually(
                lambda: any(
                    "waiting for the state directory's lock" in line for line in second.lines
                )
            )
            second.signal(signal.SIGINT)
            assert ExitStatus.CLEAN == second.wait()[0]


def test_node_acquires_lock_from_stopping_node(tmp_path):
    with RunningNode(tmp_path, agent=["slow-stop"]) as first:
        first.wait_ready()
        first.signal(signal.SIGTERM)
        with RunningNode(tmp_path) as second:
            second.wait_ready()
            second.signal(signal.SIGTERM)
            second.wait()
        assert ExitStatus.CLEAN == first.wait()[0]
    assert second.journal.index("manager stopped") < len(second.journal) // 2


@pytest.mark.parametrize("pattern", ["/proc/swarmd", "{file}/state"])
def test_unwritable_state_directory_is_reported(tmp_path, pattern):
    (tmp_path / "file").write_text("")
    path = pattern.format(file=tmp_path / "file")
    with RunningNode(Path(path)) as node:
        status, lines = node.wait()
    assert ExitStatus.CANNOT_BOOT == status
    assert "cannot use the state directory" in lines[-1]
    assert path.removesuffix("/state") in lines[-1]


def test_unusable_lock_file_is_reported(tmp_path):
    (tmp_path / "swarmd.lock").mkdir()
    with RunningNode(tmp_path) as node:
        status, lines = node.wait()
    assert ExitStatus.CANNOT_BOOT == status
    assert "swarmd.lock" in lines[-1]


def test_reload_applies_valid_log_level_and_rejects_invalid(tmp_path):
    level = tmp_path / "level"
    with RunningNode(tmp_path, log_level_file=str(level)) as node:
        node.wait_ready()
        for value, message in [
            ("debug", "reloaded log_level=debug"),
            ("loud", "cannot reload: keeping the current configuration"),
        ]:
            level.write_text(value)
            node.signal(signal.SIGHUP)
            eventually(lambda message=message: any(message in line for line in node.lines))
        assert node.report["ready"]
        node.signal(signal.SIGTERM)
        assert ExitStatus.CLEAN == node.wait()[0]


def test_systemd_is_notified_of_ready_and_stopping(tmp_path):
    socket_path = Path(tempfile.mkdtemp(prefix="swd")) / "notify"
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as systemd:
        systemd.settimeout(10)
        systemd.bind(str(socket_path))
        with RunningNode(tmp_path, environment={"NOTIFY_SOCKET": str(socket_path)}) as node:
            assert "READY=1\nSTATUS=ready" == systemd.recv(1000).decode()
            node.signal(signal.SIGTERM)
            assert "STOPPING=1\nSTATUS=stopping" == systemd.recv(1000).decode()
            node.wait()


def test_parent_uses_little_memory(tmp_path):
    with RunningNode(tmp_path) as node:
        node.wait_ready()
        assert psutil.Process(node.pid).memory_info().rss < 30 * MEBIBYTE


def test_subprocesses_run_in_their_own_sessions(tmp_path):
    with RunningNode(tmp_path) as node:
        node.wait_ready()
        for name in ("agent", "manager"):
            pid = node.worker_pid(name)
            session = Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()[3]
            assert pid == int(session)


@pytest.mark.skipif(os.getuid() != 0, reason="reading a node's environment requires root")
def test_options_are_not_in_subprocess_command_line_or_environment(tmp_path):
    with RunningNode(tmp_path, join_addr="10.9.8.7:4242", agent=["role=worker"]) as node:
        node.wait_ready()
        process = psutil.Process(node.worker_pid("agent"))
        assert "10.9.8.7" not in " ".join(process.cmdline())
        assert not [name for name in process.environ() if name == "SWARMD_JOIN_ADDR"]


class Terminal:
    """A node in a pty, which sends Ctrl+C to the foreground process group."""

    def __init__(self, node: RunningNode):
        self.node = node
        self.screen = pexpect.spawn(
            node.argv[0], node.argv[1:], env=node.environment, encoding="utf-8", timeout=10
        )

    def __enter__(self):
        return self

    def __exit__(self, *_):
        self.screen.close(force=True)

    @property
    def children(self) -> list[dict]:
        path = self.node.state_dir / "run" / "node.json"
        return json.loads(path.read_bytes())["processes"] if path.exists() else []

    def wait_exit(self) -> int:
        self.screen.expect(pexpect.EOF)
        self.screen.wait()
        return self.screen.exitstatus


def test_ctrl_c_during_startup_exits_cleanly(tmp_path):
    with Terminal(RunningNode(tmp_path, manager=["late-ready"])) as terminal:
        eventually(lambda: "manager started" in terminal.node.journal)
        terminal.screen.sendintr()
        assert ExitStatus.CLEAN == terminal.wait_exit()
    assert "node is ready" not in terminal.screen.before


def test_early_ctrl_c_leaves_no_subprocesses(tmp_path):
    with Terminal(RunningNode(tmp_path)) as terminal:
        eventually(lambda: terminal.children)
        terminal.screen.sendintr()
        assert ExitStatus.CLEAN == terminal.wait_exit()
    assert [None] * len(terminal.children) == [child["pid"] for child in terminal.children]


def test_ctrl_c_when_ready_stops_in_order(tmp_path):
    with Terminal(RunningNode(tmp_path, agent=["slow-stop"])) as terminal:
        terminal.screen.expect("node is ready")
        terminal.screen.sendintr()
        assert ExitStatus.CLEAN == terminal.wait_exit()
    assert ["agent stopped", "manager stopped"] == terminal.node.journal[-2:]
    assert "Traceback" not in terminal.screen.before


def test_ctrl_c_during_shutdown_kills_subprocesses(tmp_path):
    with Terminal(RunningNode(tmp_path, agent=["ignore-stop"])) as terminal:
        terminal.screen.expect("node is ready")
        pids = [child["pid"] for child in terminal.children]
        terminal.screen.sendintr()
        terminal.screen.expect("stopping the node")
        time.sleep(SIGNAL_GAP_SECONDS)
        terminal.screen.sendintr()
        assert ExitStatus.FAILED == terminal.wait_exit()
    assert not any(map(is_alive, pids))
    assert "a second signal" in terminal.screen.before.splitlines()[-1]


def test_two_signals_at_once_exit_cleanly(tmp_path):
    with Terminal(RunningNode(tmp_path, agent=["slow-stop"])) as terminal:
        terminal.screen.expect("node is ready")
        pids = [child["pid"] for child in terminal.children]
        # The node is paused so that both arrive together. Two pending SIGINTs would become one.
        for number in (signal.SIGSTOP, signal.SIGINT, signal.SIGTERM, signal.SIGCONT):
            os.kill(terminal.screen.pid, number)
        assert ExitStatus.CLEAN == terminal.wait_exit(), terminal.screen.before
    assert not any(map(is_alive, pids))
    assert "Traceback" not in terminal.screen.before


def test_node_stops_when_supervisord_dies(tmp_path):
    """The node must release the state directory for the next supervisord's swarmd."""
    node = RunningNode(tmp_path, environment={"SUPERVISOR_ENABLED": "1"})
    starter = "import subprocess, sys; subprocess.run(sys.argv[1:])"
    supervisord = subprocess.Popen(
        [sys.executable, "-c", starter, *node.argv], env=node.environment, stderr=subprocess.DEVNULL
    )
    report = tmp_path / "run" / "node.json"
    try:
        eventually(lambda: report.exists() and json.loads(report.read_bytes())["ready"])
        pid = json.loads(report.read_bytes())["pid"]
    finally:
        supervisord.kill()
        supervisord.wait()
    eventually(lambda: not is_alive(pid))
    assert "stopped" == json.loads(report.read_bytes())["phase"]


def test_subprocess_import_error_is_reported(tmp_path):
    (tmp_path / "broken").mkdir()
    (tmp_path / "broken" / "__main__.py").write_text("import missing_module\n")
    environment = {"PYTHONPATH": f"{ROOT}:{tmp_path}"}
    limits = {"failed_starts": 1}
    with RunningNode(tmp_path, module="broken", limits=limits, environment=environment) as node:
        status, lines = node.wait()
    assert ExitStatus.FAILED == status
    assert "No module named 'missing_module'" in lines[-1]
    assert "__main__.py, line 1" in lines[-1]

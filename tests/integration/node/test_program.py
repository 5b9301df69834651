"""The subprocess runtime, with the test acting as the parent on the other end of its pipes."""

import json
import os
import signal
import subprocess
import sys
from pathlib import Path

import pytest

from swarmd import __version__
from swarmd.config import NodeConfig
from swarmd.errors import ExitStatus
from swarmd.ipc import messages
from swarmd.ipc.messages import Alive, Configure, Failed, LogLevel, Managers, Ready, Stopping
from tests.fakes.running_node import ROOT, is_alive
from tests.support.host.polling import eventually

CHILD_SCRIPT = str(Path(ROOT) / "tests" / "fakes" / "worker.py")


class Child:
    def __init__(self, state_dir, *behaviour, orphan_seconds="1"):
        self.config = NodeConfig(hostname="host", state_dir=state_dir)
        self._state_dir = state_dir
        self._status_fd, status = os.pipe()
        lock = os.open(state_dir / "lock", os.O_RDWR | os.O_CREAT)
        descriptors = {"SWARMD_STATUS_FD": str(status), "SWARMD_LOCK_FD": str(lock)}
        timeouts = {"SWARMD_ALIVE_SECONDS": "0.05", "SWARMD_ORPHAN_SECONDS": orphan_seconds}
        with (state_dir / "stderr").open("wb") as stderr:
            self.process = subprocess.Popen(
                [sys.executable, CHILD_SCRIPT, "agent", *behaviour],
                stdin=subprocess.PIPE,
                stderr=stderr,
                pass_fds=(status, lock),
                env={**os.environ, "PYTHONPATH": ROOT, **descriptors, **timeouts},
            )
        os.close(status)
        os.close(lock)
        self._buffer = b""

    def __enter__(self):
        return self

    def __exit__(self, *_):
        self.process.kill()
        self.process.wait()
        self.process.stdin.close()
        os.close(self._status_fd)

    @property
    def stderr(self) -> str:
        return (self._state_dir / "stderr").read_text()

    def send(self, *outgoing):
        self.process.stdin.write(b"".join(map(messages.encode, outgoing)))
        self.process.stdin.flush()

    def configure(self, version=__version__):
        self.send(Configure(self.config.to_json(), version))

    def wait_for(self, kind):
        """Read messages until one of this type arrives, and return it."""
        while True:
            while b"\n" not in self._buffer:
                chunk = os.read(self._status_fd, 65536)
                assert chunk, "the process exited before sending the message"
                self._buffer += chunk
            line, _, self._buffer = self._buffer.partition(b"\n")
            message = messages.decode_up(line)
            if isinstance(message, kind):
                return message

    def wait_exit(self):
        return self.process.wait(10)


def test_sends_alive_before_configuration(tmp_path):
    with Child(tmp_path) as child:
        assert Alive(__version__) == child.wait_for(Alive)


def test_becomes_ready_and_stops_on_sigterm(tmp_path):
    with Child(tmp_path) as child:
        child.configure()
        child.wait_for(Ready)
        child.process.send_signal(signal.SIGTERM)
        child.wait_for(Stopping)
        assert ExitStatus.CLEAN == child.wait_exit()


def test_stops_on_sigterm_before_configuration(tmp_path):
    with Child(tmp_path) as child:
        child.wait_for(Alive)
        child.process.send_signal(signal.SIGTERM)
        assert ExitStatus.CLEAN == child.wait_exit()


@pytest.mark.parametrize("configured", [False, True])
def test_exits_with_parent(tmp_path, configured):
    with Child(tmp_path) as child:
        child.wait_for(Alive)
        if configured:
            child.configure()
            child.wait_for(Ready)
        child.process.stdin.close()
        assert ExitStatus.CLEAN == child.wait_exit()


def test_exits_with_parent_even_if_shutdown_hangs(tmp_path):
    with Child(tmp_path, "ignore-stop", orphan_seconds="0.3") as child:
        child.configure()
        child.wait_for(Ready)
        child.process.stdin.close()
        assert ExitStatus.FAILED == child.wait_exit()


def test_reports_permanent_startup_error(tmp_path):
    with Child(tmp_path, "refuse") as child:
        child.configure()
        failed = child.wait_for(Failed)
        assert Failed("invalid --listen-remote-api", cannot_boot=True) == failed
        assert ExitStatus.CANNOT_BOOT == child.wait_exit()


def test_corrupt_state_in_task_group_is_permanent_error(tmp_path):
    with Child(tmp_path, "corrupt") as child:
        child.configure()
        expected = Failed("tasks.db is corrupt", cannot_boot=True, transient=True)
        assert expected == child.wait_for(Failed)
        assert ExitStatus.CANNOT_BOOT == child.wait_exit()


def test_unexpected_error_is_reported_with_traceback(tmp_path):
    with Child(tmp_path, "fail") as child:
        child.configure()
        assert Failed("RuntimeError: injected failure") == child.wait_for(Failed)
        assert ExitStatus.FAILED == child.wait_exit()
        assert "Traceback" in child.stderr


def test_expected_error_is_reported_without_traceback(tmp_path):
    with Child(tmp_path, "lose-etcd") as child:
        child.configure()
        assert Failed("etcd was killed by SIGKILL") == child.wait_for(Failed)
        assert ExitStatus.FAILED == child.wait_exit()
        (line,) = [entry for entry in child.stderr.splitlines() if "failed" in entry]
        assert line.endswith('failed reason="etcd was killed by SIGKILL"')
        assert "Traceback" not in child.stderr


def test_runs_under_parent_of_another_version(tmp_path):
    """The parent may send unknown options and omit known ones."""
    with Child(tmp_path) as child:
        child.send(Configure(json.dumps({"state_dir": str(tmp_path), "tea_time": 5}), "0.9"))
        child.wait_for(Ready)


@pytest.mark.parametrize("text", ["", "[]", '{"log_level": "whisper"}', '{"label": 5}'])
def test_unreadable_configuration_is_retryable(tmp_path, text):
    with Child(tmp_path) as child:
        child.send(Configure(text))
        assert not child.wait_for(Failed).cannot_boot
        assert ExitStatus.FAILED == child.wait_exit()


def test_startup_error_is_retryable_if_versions_differ(tmp_path):
    with Child(tmp_path, "refuse") as child:
        child.configure(version="0.9")
        assert "a restart may help" in child.wait_for(Failed).reason
        assert ExitStatus.FAILED == child.wait_exit()


def test_unknown_messages_and_values_are_ignored(tmp_path):
    with Child(tmp_path) as child:
        child.process.stdin.write(b'{"kind": "Sing"}\n')
        child.send(LogLevel("loud"))
        child.configure()
        child.wait_for(Ready)
        child.send(LogLevel("loud"), Managers(("a:1",)))
        journal = tmp_path / "journal"
        eventually(lambda: "received Managers(addrs=('a:1',))" in journal.read_text())


def test_grandchild_inherits_no_pipes_or_lock(tmp_path):
    with Child(tmp_path, "start-child") as child:
        child.configure()
        child.wait_for(Ready)
        grandchild = int((tmp_path / "child").read_text())
        try:
            # While it starts, the program opens and closes files of its own.
            eventually(lambda: len(list(Path(f"/proc/{grandchild}/fd").iterdir())) == 3)
            links = {str(Path(f"/proc/{grandchild}/fd/{fd}").readlink()) for fd in range(3)}
            assert str(tmp_path / "lock") not in links
            assert os.devnull == str(Path(f"/proc/{grandchild}/fd/0").readlink())
            assert not any(link.startswith("pipe:") for link in links)
            child.process.send_signal(signal.SIGTERM)
            assert ExitStatus.CLEAN == child.wait_exit()
            assert is_alive(grandchild)
        finally:
            os.kill(grandchild, signal.SIGKILL)


def test_manual_start_is_a_usage_error():
    environment = {**os.environ, "PYTHONPATH": ROOT}
    result = subprocess.run(
        [sys.executable, CHILD_SCRIPT, "agent"],
        env=environment,
        capture_output=True,
        text=True,
        check=False,
    )
    assert ExitStatus.USAGE == result.returncode
    assert "started by swarmd" in result.stderr

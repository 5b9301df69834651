"""A real parent process with fake subprocesses, for signal and crash tests."""

import json
import os
import signal
import subprocess
import sys
import tempfile
from pathlib import Path

from tests.support.host.polling import eventually

PROGRAM = str(Path(__file__).with_name("node_program.py"))
ROOT = str(Path(__file__).parent.parent.parent)
DEFAULT_LIMITS = {"alive_period_seconds": 0.1}  # keeps production timeouts, for busy machines
SHORT_TIMEOUTS = {"alive_seconds": 1.0, "orphan_seconds": 1.0}
"""Limits for tests in which a subprocess hangs."""


def is_alive(pid: int) -> bool:
    """Return whether a process exists and is not a zombie."""
    return _read_state(Path(f"/proc/{pid}/stat")) not in {"", "Z"}


def freeze(pid: int) -> None:
    """Send SIGSTOP and wait until every thread has stopped.

    One thread receives the signal, and the others keep running until that thread is scheduled.
    """
    os.kill(pid, signal.SIGSTOP)

    def is_stopped() -> bool:
        try:
            threads = list(Path(f"/proc/{pid}/task").iterdir())
        except (FileNotFoundError, ProcessLookupError):
            return True
        return not any(_read_state(thread / "stat") in {"R", "S", "D"} for thread in threads)

    eventually(is_stopped)


def _read_state(stat: Path) -> str:
    """Return the state letter of a process or thread, or "" if it no longer exists."""
    try:
        return stat.read_text().rpartition(")")[2].split()[0]
    except (FileNotFoundError, ProcessLookupError):
        return ""


class RunningNode:
    """A parent process started with the `options` of node_program.py."""

    def __init__(self, state_dir: Path, /, *, environment=None, **options):
        self.state_dir = state_dir
        options["limits"] = {**DEFAULT_LIMITS, **options.get("limits", {})}
        self.argv = [sys.executable, PROGRAM, json.dumps({"state_dir": str(state_dir), **options})]
        self.environment = {**os.environ, "PYTHONPATH": ROOT, **(environment or {})}
        self._pids: set[int] = set()
        self._process: subprocess.Popen[bytes] | None = None

    def __enter__(self):
        return self.start()

    def __exit__(self, *_):
        """Kill the parent and every subprocess seen during the test."""
        self._record_pids()
        if self._process is not None:
            self._process.kill()
            self._process.wait()
        for pid in self._pids:
            if is_alive(pid):
                os.kill(pid, signal.SIGKILL)
        if self._process is not None:
            self._stderr.close()

    def start(self):
        self._stderr = tempfile.TemporaryFile()  # noqa: SIM115  closed with the node
        self._process = subprocess.Popen(self.argv, stderr=self._stderr, env=self.environment)
        return self

    @property
    def pid(self) -> int:
        return self._process.pid

    @property
    def report(self) -> dict:
        try:
            report = json.loads((self.state_dir / "run" / "node.json").read_bytes())
        except (FileNotFoundError, NotADirectoryError):
            return {}
        return report if report["pid"] == self.pid else {}

    @property
    def journal(self) -> list[str]:
        path = self.state_dir / "journal"
        return path.read_text().splitlines() if path.exists() else []

    def worker(self, name: str) -> dict:
        matches = (
            process for process in self.report.get("processes", ()) if process["name"] == name
        )
        return next(matches, {"state": None, "pid": None, "restarts": 0})

    def worker_pid(self, name: str) -> int:
        return self.worker(name)["pid"]

    def wait_ready(self) -> float:
        elapsed = eventually(lambda: self.report.get("ready"))
        self._record_pids()
        return elapsed

    def wait_restarted(self, name: str, old_pid: int) -> float:
        elapsed = eventually(lambda: self._has_restarted(name, old_pid))
        self._record_pids()
        return elapsed

    def signal(self, number: signal.Signals) -> None:
        self._process.send_signal(number)

    def wait(self, seconds: float = 30.0) -> tuple[int, list[str]]:
        """Wait for the parent to exit, and return its exit status and stderr lines."""
        return self._process.wait(seconds), self.lines

    @property
    def lines(self) -> list[str]:
        """The lines that the parent and its subprocesses wrote to stderr."""
        size = os.fstat(self._stderr.fileno()).st_size
        return os.pread(self._stderr.fileno(), size, 0).decode().splitlines()

    def _has_restarted(self, name: str, old_pid: int) -> bool:
        worker = self.worker(name)
        return worker["state"] == "RUNNING" and worker["pid"] != old_pid

    def _record_pids(self) -> None:
        if self._process is not None:
            self._pids |= {p["pid"] for p in self.report.get("processes", ()) if p["pid"]}

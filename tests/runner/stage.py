"""Run one stage as a process, and measure it.

Each stage runs below `python -m tests.runner.stage`, which adopts its daemons. Their CPU time would
otherwise be charged to init.
"""

import contextlib
import os
import shutil
import signal
import subprocess
import sys
import time
from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from swarmd.supervision.template import as_subreaper

_LOW_PRIORITY: Final = 10


@dataclass
class Stage:
    """A command, and its result once it has run."""

    name: str
    command: Sequence[str]
    budget: int = 0  # in units of the reference; 0 means none
    is_pytest: bool = True
    is_low_priority: bool = False
    status: int | None = None
    wall_seconds: float = 0
    cpu_seconds: float = 0
    output: str = ""
    results: str = ""
    failures: str = ""
    _pid: int = 0

    def run(self, directory: Path) -> None:
        """Run the command, with its report files in a new directory."""
        directory.mkdir()
        directory.chmod(0o711)
        log, results, failures = (directory / name for name in ("log", "results", "failures"))
        for path in (results, failures):
            path.touch()
            path.chmod(0o622)  # the stage may run as another user
        niceness = _LOW_PRIORITY if self.is_low_priority else 0
        argv = [sys.executable, "-m", __name__, str(niceness), *self.command]
        if self.is_pytest:
            argv += ["-q", "-rN", f"--results={results}", f"--failure-summary={failures}"]
        start = time.monotonic()
        with (
            log.open("wb") as file,
            subprocess.Popen(
                argv, stdin=subprocess.DEVNULL, stdout=file, stderr=file, start_new_session=True
            ) as process,
        ):
            self._pid = process.pid
            _, status, usage = os.wait4(process.pid, 0)
        self.status = os.waitstatus_to_exitcode(status)
        self.wall_seconds = time.monotonic() - start
        self.cpu_seconds = usage.ru_utime + usage.ru_stime
        self.output = log.read_text(errors="replace")
        self.results, self.failures = results.read_text(), failures.read_text()
        shutil.rmtree(directory)

    def interrupt(self) -> None:
        """Send SIGINT as a terminal would, so that the tests stop their nodes."""
        if self._pid and self.status is None:
            with contextlib.suppress(ProcessLookupError):
                os.killpg(self._pid, signal.SIGINT)


def _supervise(niceness: str, *command: str) -> int:
    if int(niceness):
        os.nice(int(niceness))
        with contextlib.suppress(OSError):  # with autogroups, nice applies only within a session
            Path("/proc/self/autogroup").write_text(niceness)
    signal.signal(signal.SIGINT, lambda *_: None)
    with as_subreaper(), subprocess.Popen(command) as process:
        while True:
            pid, status = os.wait()
            if pid == process.pid:
                return os.waitstatus_to_exitcode(status)


if __name__ == "__main__":
    sys.exit(_supervise(*sys.argv[1:]))

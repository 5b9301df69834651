"""Run a real node in a temporary directory for benchmarks."""

import contextlib
import json
import os
import signal
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

from swarmd.state.state_dir import StateDir
from tests.support.host.ports import free_port

TIMEOUT = 180.0
POLL_INTERVAL = 0.005


def wait(condition: Callable[[], Any], seconds: float = TIMEOUT) -> Any:
    """Poll `condition` and return its first true value. Raises TimeoutError."""
    deadline = time.monotonic() + seconds
    while not (value := condition()):
        if time.monotonic() > deadline:
            raise TimeoutError(f"condition not met after {seconds} s")
        time.sleep(POLL_INTERVAL)
    return value


@dataclass
class Daemon:
    """A `swarmd run` process, which can be started again after it has stopped.

    `environment` contains additional variables, such as SWARMD_JOIN_ADDR.
    """

    home: Path
    environment: Mapping[str, str] = field(default_factory=dict)
    program: Sequence[str] = (sys.executable, "-m", "swarmd")
    process: subprocess.Popen[bytes] | None = field(default=None, init=False)

    @property
    def socket(self) -> Path:
        return self.home / "s.sock"

    @property
    def state_dir(self) -> StateDir:
        return StateDir(self.home / "state")

    def start(self) -> float:
        """Start the node, and return the seconds until it was ready."""
        start = time.monotonic()
        command = [*self.program, "run", "--state-dir", str(self.state_dir.root)]
        command += ["--listen-control-api", str(self.socket)]
        command += ["--listen-remote-api", f"127.0.0.1:{free_port()}"]
        # These benchmarks need no overlay networks and must not change the host's devices.
        environment = {**os.environ, "SWARMD_NETWORKS": "off", **self.environment}
        with (self.home / "log").open("ab") as log:
            self.process = subprocess.Popen(command, stdout=log, stderr=log, env=environment)
        pid = self.process.pid
        wait(lambda: self.report().get("pid") == pid and self.report().get("ready"))
        return time.monotonic() - start

    def stop(self) -> float:
        """Send SIGTERM, and return the seconds until the process exited."""
        assert self.process is not None, "the node has not been started"
        start = time.monotonic()
        self.process.terminate()
        self.process.wait(TIMEOUT)
        return time.monotonic() - start

    def report(self) -> dict[str, Any]:
        """Return the node's status report."""
        try:
            report: dict[str, Any] = json.loads(self.state_dir.node_report.read_bytes())
        except (FileNotFoundError, json.JSONDecodeError):
            return {}
        return report

    def child(self, name: str) -> dict[str, Any]:
        return next(process for process in self.report()["processes"] if process["name"] == name)

    def kill(self, name: str) -> float:
        """Kill a subprocess, and return the seconds until the node was ready again."""
        pid = self.child(name)["pid"]
        start = time.monotonic()
        os.kill(pid, signal.SIGKILL)
        wait(lambda: self.child(name)["pid"] not in (pid, None, 0) and self.report()["ready"])
        return time.monotonic() - start

    def stop_tasks(self) -> None:
        """Stop all tasks with `swarmd stop --tasks`."""
        command = [*self.program, "stop", "--tasks"]
        command += ["--state-dir", str(self.state_dir.root)]
        subprocess.run(command, check=True, stdout=subprocess.DEVNULL)


@contextlib.contextmanager
def daemon(**environment: str) -> Iterator[Daemon]:
    """Yield a node that has not been started. Stop it and delete its state on exit."""
    with tempfile.TemporaryDirectory(prefix="swb") as home:
        node = Daemon(Path(home), environment)
        try:
            yield node
        finally:
            if node.process is not None and node.process.poll() is None:
                node.stop()
            node.stop_tasks()

"""Tests that supervisord detects an exit without waiting for its one-second poll timeout."""

import os
import signal
from pathlib import Path

import psutil
import pytest

from tests.support.servers.host_engine import (
    eventually,
    host_engine,
    state_directory,
    supervisorctl,
    task_pid,
)
from workers.agent.executors.errors import ExitError, GoneError

pytestmark = pytest.mark.timeout(120)

_SITE_CUSTOMIZE = """
import os
from supervisor.poller import Poller

poll = Poller.poll
Poller.poll = lambda self, timeout: poll(self, 3600 if os.path.exists({marker!r}) else timeout)
"""


@pytest.fixture
def no_timeout(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """Provide a path. While it exists, only an event ends the poll of a new supervisord."""
    marker = tmp_path / "no-timeout"
    (tmp_path / "sitecustomize.py").write_text(_SITE_CUSTOMIZE.format(marker=str(marker)))
    monkeypatch.setenv("PYTHONPATH", str(tmp_path), prepend=os.pathsep)
    return marker


@pytest.mark.parametrize("reload", [False, True])
async def test_exit_wakes_supervisord(no_timeout: Path, reload: bool) -> None:
    with state_directory() as state_dir:
        async with host_engine(state_dir) as engine:
            if reload:
                first = await engine.start_task("sleep", "600")
                supervisorctl(state_dir.supervisor, "reload")
                with pytest.raises((GoneError, ExitError)):
                    await first.wait()
            # Without the task's output and the agent's requests, only SIGCHLD can end the poll.
            script = "exec >/dev/null 2>&1 sleep 600"
            pid = await task_pid(await engine.start_task("sh", "-c", script))
        no_timeout.touch()
        supervisorctl(state_dir.supervisor, "pid")  # ends the last poll that has a timeout
        os.kill(pid, signal.SIGKILL)
        is_reaped = await eventually(lambda: not psutil.pid_exists(pid))
        no_timeout.unlink()
        assert is_reaped

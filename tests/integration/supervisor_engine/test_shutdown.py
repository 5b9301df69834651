"""Tests for the handling of tasks when supervisord itself shuts down."""

import os
import signal
from pathlib import Path

import pytest

from swarmd.state.state_dir import StateDir
from tests.fakes.running_node import is_alive
from tests.support.servers.host_engine import (
    HostEngine,
    eventually,
    first_line,
    host_engine,
    supervisorctl,
    task_pid,
    wait_exit_error,
)
from workers.agent.executors.errors import GoneError
from workers.agent.executors.supervisor import private_supervisord

pytestmark = pytest.mark.timeout(90)
EXITS_CLEANLY = ("sh", "-c", 'trap "exit 0" TERM; echo up; while :; do sleep 0.1; done')


@pytest.mark.parametrize("number", [signal.SIGTERM, signal.SIGHUP])
async def test_shutdown_is_not_reported_as_an_exit(any_engine: HostEngine, number: int) -> None:
    clean = await any_engine.start_task(*EXITS_CLEANLY)
    signalled = await any_engine.start_task("sleep", "90")
    slow = await any_engine.start_task("sh", "-c", 'trap "" TERM; echo up; exec sleep 90')
    await first_line(clean)
    await first_line(slow)
    slow_pid = await task_pid(slow)
    os.kill(supervisord := any_engine.pid, number)
    for controller in (clean, signalled):
        with pytest.raises(GoneError):
            await controller.wait()
    os.kill(slow_pid, signal.SIGKILL)
    if number == signal.SIGHUP:  # While it restarts, the fixture can miss it.
        os.kill(supervisord, signal.SIGKILL)


async def test_task_stopped_with_supervisorctl_is_not_complete(engine: HostEngine) -> None:
    controller = await engine.start_task(*EXITS_CLEANLY)
    await first_line(controller)
    supervisorctl(engine.state_dir.supervisor, "stop", "web:*")
    assert str(await wait_exit_error(controller)) == "task: stopped through supervisord"


@pytest.mark.parametrize(("handled", "stopwaitsecs"), [("USR1", 0), ("TERM", 90)])
async def test_tasks_run_until_the_node_has_exited(
    state_dir: StateDir,
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
    handled: str,
    stopwaitsecs: int,
) -> None:
    """Early in its start, a node has no handler for SIGUSR1."""
    (tmp_path / "node").write_text(
        f"trap 'touch stopping' {handled}; touch up; until [ -e done ]; do sleep 0.1; done"
    )
    node = f"[program:swarmd]\ncommand=sh node\ndirectory={tmp_path}\nstopwaitsecs={stopwaitsecs}\n"
    monkeypatch.setattr(private_supervisord, "_CONFIG", private_supervisord._CONFIG + node)
    async with host_engine(state_dir) as engine:
        web = await engine.start_task("sleep", "90")
        database = await task_pid(await engine.start_task("sleep", "90", service="db"))
        supervisord = engine.pid
        assert await eventually((tmp_path / "up").exists, seconds=30)
        os.kill(supervisord, signal.SIGTERM)
        assert await eventually((tmp_path / "stopping").exists, seconds=30)
        await web.shutdown()
        assert is_alive(database)
    (tmp_path / "done").touch()
    assert await eventually(
        lambda: not is_alive(database) and not is_alive(supervisord), seconds=30
    )

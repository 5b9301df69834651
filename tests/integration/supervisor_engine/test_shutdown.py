"""What happens to tasks when supervisord itself shuts down."""

import os
import signal
from pathlib import Path

import pytest

from swarmd.state.state_dir import StateDir
from tests.support.host_engine import (
    HostEngine,
    alive,
    exit_of,
    first_line,
    host_engine,
    pid_of,
    soon,
    supervisorctl,
)
from workers.agent.executors.errors import GoneError
from workers.agent.executors.supervisor import own_supervisord

pytestmark = pytest.mark.timeout(90)
EXITS_CLEANLY = ("sh", "-c", 'trap "exit 0" TERM; echo up; while :; do sleep 0.1; done')


@pytest.mark.parametrize("number", [signal.SIGTERM, signal.SIGHUP])
async def test_shutdown_is_not_reported_as_an_exit(any_engine: HostEngine, number: int) -> None:
    clean = await any_engine.started(*EXITS_CLEANLY)
    signalled = await any_engine.started("sleep", "90")
    slow = await any_engine.started("sh", "-c", 'trap "" TERM; echo up; exec sleep 90')
    await first_line(clean)
    await first_line(slow)
    slow_pid = await pid_of(slow)
    os.kill(any_engine.pid, number)
    for controller in (clean, signalled):
        with pytest.raises(GoneError):
            await controller.wait()
    os.kill(slow_pid, signal.SIGKILL)


async def test_task_stopped_with_supervisorctl_is_not_complete(engine: HostEngine) -> None:
    controller = await engine.started(*EXITS_CLEANLY)
    await first_line(controller)
    supervisorctl(engine.state_dir.supervisor, "stop", "web:*")
    assert str(await exit_of(controller)) == "task: stopped through supervisord"


@pytest.mark.parametrize(("handled", "stopwaitsecs"), [("USR1", 0), ("TERM", 90)])
async def test_tasks_run_until_the_node_has_exited(
    state_dir: StateDir,
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
    handled: str,
    stopwaitsecs: int,
) -> None:
    """A node handles SIGUSR1 since 0.3.0, and only SIGTERM before that."""
    (tmp_path / "node").write_text(
        f"trap 'touch stopping' {handled}; touch up; until [ -e done ]; do sleep 0.1; done"
    )
    node = f"[program:swarmd]\ncommand=sh node\ndirectory={tmp_path}\nstopwaitsecs={stopwaitsecs}\n"
    monkeypatch.setattr(own_supervisord, "_CONFIG", own_supervisord._CONFIG + node)
    async with host_engine(state_dir) as engine:
        web = await engine.started("sleep", "90")
        database = await pid_of(await engine.started("sleep", "90", service="db"))
        supervisord = engine.pid
        assert await soon((tmp_path / "up").exists, seconds=30)
        os.kill(supervisord, signal.SIGTERM)
        assert await soon((tmp_path / "stopping").exists, seconds=30)
        await web.shutdown()
        assert alive(database)
    (tmp_path / "done").touch()
    assert await soon(lambda: not alive(database) and not alive(supervisord), seconds=30)

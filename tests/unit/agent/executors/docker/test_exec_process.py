"""Stopping a container's command after its client has disconnected."""

import asyncio
import signal
from unittest.mock import AsyncMock, Mock

from workers.agent.executors.docker import exec_process


async def test_command_is_stopped_if_the_engine_reports_its_pid_late(monkeypatch):
    monkeypatch.setattr(exec_process, "HANGUP_GRACE_SECONDS", 0)
    process = await asyncio.create_subprocess_exec("sleep", "5")
    states = [{"Running": True, "Pid": pid, "ContainerID": ""} for pid in (0, 0, process.pid)]
    engine = Mock(call=AsyncMock(side_effect=states))
    command = exec_process.ContainerCommand(engine, "id", has_terminal=False)
    command._stream = Mock()
    await command.close()
    assert await process.wait() in (-signal.SIGHUP, -signal.SIGKILL)

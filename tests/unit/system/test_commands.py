import pytest

from swarmd.system import commands


async def test_hanging_command_times_out(monkeypatch):
    monkeypatch.setattr(commands, "_TIMEOUT", 0.05)
    with pytest.raises(commands.CommandError, match="timed out"):
        await commands.run_async("sleep", "600")

"""Error reporting when nft fails."""

import asyncio

import pytest

from swarmd.system import commands
from tests.fakes.clock import FakeClock
from workers.names import redirect


@pytest.fixture
def install_nft(tmp_path, monkeypatch):
    def install(script):
        (tmp_path / "nft").write_text(f"#!/bin/sh\n{script}\n")
        (tmp_path / "nft").chmod(0o755)

    monkeypatch.setenv("PATH", str(tmp_path))
    return install


@pytest.mark.parametrize(
    ("script", "addresses", "messages"),
    [
        ("exit 1", ["10.0.0.2"], ["failed to install DNS redirect rules"]),
        ('[ "$1" != list ]', [], []),
    ],
)
async def test_absent_table_is_not_reported_as_modified(
    install_nft, caplog, script, addresses, messages
):
    install_nft(script)
    clock = FakeClock()
    rules = redirect.Redirect(5353, clock)
    rules.update(addresses, {})
    running = asyncio.create_task(rules.run())
    for _ in range(4):
        clock.advance(seconds=5)
        await clock.wait_sleepers()
    running.cancel()
    assert messages == caplog.messages


async def test_hanging_nft_times_out(install_nft, monkeypatch):
    install_nft("exec /bin/sleep 600")
    monkeypatch.setattr(commands, "_TIMEOUT", 0.05)
    with pytest.raises(commands.CommandError, match="timed out"):
        await redirect.remove()

"""Fixtures that give each test its own supervisord."""

import sys
from collections.abc import AsyncIterator, Iterator
from pathlib import Path

import pytest

from swarmd.state.state_dir import StateDir
from swarmd.system.versions import OLDEST_PLUGIN
from tests.support.servers.host_engine import HostEngine, host_engine, state_directory
from tests.support.versions.releases import RELEASES, check_out
from workers.agent.executors.supervisor import private_supervisord


@pytest.fixture
def state_dir() -> Iterator[StateDir]:
    with state_directory() as directory:
        yield directory


@pytest.fixture
async def engine(state_dir: StateDir) -> AsyncIterator[HostEngine]:
    async with host_engine(state_dir) as running:
        yield running


@pytest.fixture(params=["current", OLDEST_PLUGIN])
async def any_engine(
    request: pytest.FixtureRequest,
    state_dir: StateDir,
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
) -> AsyncIterator[HostEngine]:
    """Provide an engine with the current plugin, then one with the oldest usable plugin."""
    if request.param != "current":
        source = check_out(RELEASES[request.param], tmp_path / "release")
        monkeypatch.setattr(private_supervisord, "environment", lambda: {"PYTHONPATH": str(source)})
        # The launcher would load the current plugin, so start supervisord without it.
        monkeypatch.setattr(
            private_supervisord, "python_command", lambda *args: (sys.executable, "-m", *args)
        )
    async with host_engine(state_dir) as running, running.client() as client:
        assert request.param in ("current", (await client.plugin()).version)
        yield running

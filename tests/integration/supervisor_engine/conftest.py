"""Fixtures that give each test its own supervisord."""

import os
import sys
from collections.abc import AsyncIterator, Callable, Iterator
from pathlib import Path

import pytest

from swarmd.state.state_dir import StateDir
from swarmd.system.versions import OLDEST_PLUGIN
from tests.support.servers.host_engine import HostEngine, host_engine, state_directory
from tests.support.versions.releases import RELEASES, check_out
from workers.agent.executors.supervisor import private_supervisord

_INJECTOR = """
import os, pkgutil

owner, name = pkgutil.resolve_name({owner!r}), {name!r}
original = getattr(owner, name)

def fail(*args, **kwargs):
    if os.path.exists({marker!r}):
        raise {error}
    return original(*args, **kwargs)

setattr(owner, name, fail)
"""


@pytest.fixture
def inject(tmp_path: Path, monkeypatch) -> Callable[..., Path]:
    """Provide a function that makes a call in a new supervisord fail while a file exists."""

    def install(target: str, error: str = "RuntimeError('injected')") -> Path:
        owner, _, name = target.rpartition(".")
        marker = tmp_path / "failing"
        code = _INJECTOR.format(owner=owner, name=name, marker=str(marker), error=error)
        (tmp_path / "sitecustomize.py").write_text(code)
        monkeypatch.setenv("PYTHONPATH", str(tmp_path), prepend=os.pathsep)
        return marker

    return install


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

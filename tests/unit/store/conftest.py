"""Fixtures that run the store's contract tests on each backend."""

from collections.abc import AsyncIterator, Callable
from pathlib import Path

import pytest

from swarmd.security.encryption import RecordCipher
from swarmd.store import Backend, MemoryBackend, SqliteBackend, Store
from tests.fakes.clock import FakeClock

Reopen = Callable[[], Backend]


@pytest.fixture
def clock() -> FakeClock:
    return FakeClock()


@pytest.fixture(params=["memory", "sqlite", "encrypted sqlite"])
def reopen(request: pytest.FixtureRequest, tmp_path: Path) -> Reopen:
    """Return a factory that reopens the same data, like a restarted process."""
    if request.param == "encrypted sqlite":
        cipher = RecordCipher(bytes(32), tmp_path / "swarm-node.key")
        return lambda: SqliteBackend(tmp_path / "swarm.db", cipher)
    if request.param == "sqlite":
        return lambda: SqliteBackend(tmp_path / "swarm.db")
    memory = MemoryBackend()
    return lambda: memory


@pytest.fixture
async def store(reopen: Reopen, clock: FakeClock) -> AsyncIterator[Store]:
    """Yield an open, empty store."""
    async with Store(reopen(), clock) as store:
        yield store

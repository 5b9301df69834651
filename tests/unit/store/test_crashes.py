"""Property tests: after any interleaving and any crash, a prefix of the transactions remains."""

import asyncio
import functools
import shutil
import tempfile
from collections.abc import Sequence
from pathlib import Path

from hypothesis import given, settings
from hypothesis import strategies as st

from swarmd.errors import SwarmError
from swarmd.store import Backend, Committed, Select, SqliteBackend, Store
from tests.fakes.clock import FakeClock
from tests.unit.store.backends import CrashingBackend, PowerCutError
from tests.unit.store.changes import Model, Plan, apply_plan, plans, to_model

# The items in a round run concurrently. A nested list is one batch.
Round = list[Plan | list[Plan]]
rounds = st.lists(
    st.lists(plans | st.lists(plans, min_size=1, max_size=4), min_size=1, max_size=6), max_size=6
)


async def play(backend: Backend, history: Sequence[Round]) -> list[Model]:
    """Run the rounds and return the expected state at each acknowledged version."""
    states = [Model()]
    async with Store(backend, FakeClock()) as store, store.watch(Select(Committed)) as commits:
        del commits  # never read, because a watcher must not block writers
        log: dict[int, list[Plan]] = {}
        for group in history:
            await asyncio.gather(*(submit(store, log, part) for part in group))
            expected = [Model()]
            for version in range(1, store.version + 1):
                expected.append(functools.reduce(Model.apply, log.get(version, []), expected[-1]))
            states = expected
            assert states[-1] == to_model(store.view())
    return states


async def submit(store: Store, log: dict[int, list[Plan]], part: Plan | list[Plan]) -> None:
    """Run a plan or batch, and log each acknowledged plan under its version."""
    group = part if isinstance(part, list) else [part]
    for plan, result in zip(group, await execute(store, part), strict=True):
        if isinstance(result, int):
            log.setdefault(result, []).append(plan)


async def execute(store: Store, part: Plan | list[Plan]) -> list[int | SwarmError | PowerCutError]:
    try:
        if isinstance(part, list):
            return list(await store.batch([functools.partial(apply_plan, plan) for plan in part]))
        return [await store.update(functools.partial(apply_plan, part))]
    except (SwarmError, PowerCutError) as error:
        return [error] * (len(part) if isinstance(part, list) else 1)


async def load_state(backend: Backend) -> tuple[int, Model]:
    async with Store(backend, FakeClock()) as store:
        return store.version, to_model(store.view())


@settings(max_examples=100, deadline=None)
@given(history=rounds)
def test_concurrent_transactions_are_serializable(history: list[Round]) -> None:
    backend = CrashingBackend(commits=1_000_000)
    states = asyncio.run(play(backend, history))
    assert (len(states) - 1, states[-1]) == asyncio.run(load_state(backend))


@settings(max_examples=100, deadline=None)
@given(history=rounds, commits=st.integers(0, 8))
def test_power_loss_keeps_earlier_commits(history: list[Round], commits: int) -> None:
    uninterrupted = asyncio.run(play(CrashingBackend(commits=1_000_000), history))
    backend = CrashingBackend(commits)
    interrupted = asyncio.run(play(backend, history))
    assert uninterrupted[: len(interrupted)] == interrupted, "the runs differ before the crash"
    version, state = asyncio.run(load_state(backend))
    assert interrupted[version] == state


@settings(max_examples=30, deadline=None)
@given(history=rounds, data=st.data())
def test_wal_truncated_at_any_byte_leaves_prefix(history: list[Round], data: st.DataObject) -> None:
    with tempfile.TemporaryDirectory(prefix="swd") as directory:
        path = Path(directory) / "swarm.db"
        torn = Path(directory) / "torn.db"
        states = asyncio.run(play_and_copy(path, torn, history))
        log = torn.with_name("torn.db-wal")
        with log.open("r+b") as file:
            file.truncate(data.draw(st.integers(0, log.stat().st_size), label="bytes kept"))
        version, state = asyncio.run(load_state(SqliteBackend(torn)))
        assert states[version] == state


async def play_and_copy(path: Path, torn: Path, history: list[Round]) -> list[Model]:
    """Run the rounds, then copy the database and its WAL while they are still open."""
    backend = CopyOnCloseBackend(path, torn)
    return await play(backend, history)


class CopyOnCloseBackend(SqliteBackend):
    """A backend that copies its files before the final checkpoint, to simulate a power loss."""

    def __init__(self, path: Path, copy: Path) -> None:
        super().__init__(path)
        self._copy = copy

    async def close(self) -> None:
        shutil.copy(self.path, self._copy)
        log = self.path.with_name(self.path.name + "-wal")
        log_copy = self._copy.with_name(self._copy.name + "-wal")
        log_copy.write_bytes(log.read_bytes() if log.exists() else b"")
        await super().close()

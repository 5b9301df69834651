"""A property test that a resumed watch receives the same messages as an uninterrupted one."""

import asyncio

from hypothesis import given, settings
from hypothesis import strategies as st

from swarmd import api
from swarmd.store import MemoryBackend, Store
from swarmd.store.transaction import WriteTx
from tests.fakes.clock import FakeClock
from tests.support.objects import builders
from tests.unit.manager.relays.watching import ALL, Stream, entry

NAMES = ["a", "b", "c"]
LAST = "last"
KINDS = ("config", "network")
STEPS = st.lists(
    st.lists(st.tuples(st.sampled_from(KINDS), st.sampled_from(NAMES)), min_size=1, max_size=3),
    max_size=8,
)
SELECTORS = st.lists(
    st.tuples(st.sampled_from(KINDS), st.integers(1, ALL), st.sampled_from([None, *NAMES])),
    min_size=1,
    max_size=2,
    unique_by=lambda item: item[0],
)


def toggle(tx: WriteTx, kind: str, name: str) -> None:
    """Advance an object through its lifecycle: create, update, delete."""
    table = getattr(tx, f"{kind}s")
    existing = next((item for item in table.find() if item.spec.annotations.name == name), None)
    if existing is None:
        table.create(getattr(builders, kind)(name))
    elif "changed" in existing.spec.annotations.labels:
        table.delete(existing.id)
    else:
        copy = table.copy(existing.id)
        copy.spec.annotations.labels["changed"] = "yes"
        table.update(copy)


def entries(selectors: list[tuple[str, int, str | None]]) -> list[api.WatchRequest.WatchEntry]:
    selected = [
        entry(kind, action, *([{"name": name}] if name else [])) for kind, action, name in selectors
    ]
    return [*selected, entry("secret")]  # a secret marks the end of the events


async def read_all(stream: Stream) -> list[api.WatchMessage]:
    """Return all messages before the end marker."""
    messages = []
    while True:
        message = await stream.next()
        if any(event.object.HasField("secret") for event in message.events):
            return messages
        messages.append(message)


async def check_resume(
    steps: list[list[tuple[str, str]]], selectors: list[tuple[str, int, str | None]], start: int
) -> None:
    async with Store(MemoryBackend(), FakeClock()) as store:
        versions = [store.version]
        async with Stream(store, *entries(selectors)) as continuous:
            for step in steps:
                await store.update(lambda tx, step=step: [toggle(tx, *item) for item in step])
                versions.append(store.version)
            since = versions[start % len(versions)]
            await store.update(lambda tx: tx.secrets.create(builders.secret(LAST)))
            live = [item for item in await read_all(continuous) if item.version.index > since]
        async with Stream(
            store, *entries(selectors), resume_from=api.Version(index=since)
        ) as resumed:
            assert live == await read_all(resumed)


@settings(max_examples=60, deadline=None)
@given(STEPS, SELECTORS, st.integers(0, 8))
def test_resumed_watch_matches_continuous_watch(
    steps: list[list[tuple[str, str]]], selectors: list[tuple[str, int, str | None]], start: int
) -> None:
    asyncio.run(check_resume(steps, selectors, start))

"""Tests for heartbeat deadlines and jitter."""

import asyncio
from random import Random

from hypothesis import given
from hypothesis import strategies as st

from tests.fakes.clock import FakeClock
from workers.manager.dispatcher.heartbeats import Deadlines, add_jitter


async def due_after(deadlines: Deadlines, clock: FakeClock, seconds: float) -> list[str]:
    """Advance the clock and return the keys that expire, in order."""
    expired: list[str] = []

    async def collect() -> None:
        while True:
            expired.extend(await deadlines.next_due())

    collector = asyncio.create_task(collect())
    end = clock.monotonic() + seconds
    await run_pending()
    while clock.next_deadline is not None and clock.next_deadline <= end:
        clock.advance(seconds=clock.next_deadline - clock.monotonic())
        await run_pending()
    clock.advance(seconds=end - clock.monotonic())
    await run_pending()
    collector.cancel()
    await asyncio.gather(collector, return_exceptions=True)
    return expired


async def run_pending() -> None:
    for _ in range(10):
        await asyncio.sleep(0)


async def test_keys_expire_in_order() -> None:
    clock = FakeClock()
    deadlines = Deadlines(clock)
    deadlines.set("late", 3)
    deadlines.set("soon", 1)
    assert [] == await due_after(deadlines, clock, 0.5)
    assert ["soon", "late"] == await due_after(deadlines, clock, 3)


async def test_deadline_can_be_extended() -> None:
    clock = FakeClock()
    deadlines = Deadlines(clock)
    deadlines.set("node", 5)
    assert [] == await due_after(deadlines, clock, 4)
    deadlines.set("node", 5)
    assert [] == await due_after(deadlines, clock, 4)
    assert ["node"] == await due_after(deadlines, clock, 2)


async def test_deadline_can_be_shortened() -> None:
    clock = FakeClock()
    deadlines = Deadlines(clock)
    deadlines.set("node", 50)
    waiting = asyncio.create_task(deadlines.next_due())
    await run_pending()
    deadlines.set("node", 1)
    await run_pending()
    clock.advance(seconds=1)
    assert ["node"] == await waiting


async def test_dropped_key_is_never_due() -> None:
    clock = FakeClock()
    deadlines = Deadlines(clock)
    deadlines.set("node", 1)
    deadlines.drop("node")
    assert [] == await due_after(deadlines, clock, 10)


async def test_cancelled_wait_leaves_no_timer() -> None:
    clock = FakeClock()
    deadlines = Deadlines(clock)
    deadlines.set("node", 1)
    waiting = asyncio.create_task(deadlines.next_due())
    await run_pending()
    waiting.cancel()
    await asyncio.gather(waiting, return_exceptions=True)
    assert clock.next_deadline is None


@given(
    steps=st.lists(
        st.tuples(st.sampled_from("abc"), st.integers(0, 9), st.sampled_from([0, 1, 4])),
        max_size=25,
    )
)
def test_each_key_expires_once_at_latest_deadline(steps) -> None:
    async def check() -> None:
        clock = FakeClock()
        deadlines, expected, expired = Deadlines(clock), {}, []
        for key, seconds, elapsed in steps:
            deadlines.set(key, seconds)
            expected[key] = clock.monotonic() + seconds
            expired = await due_after(deadlines, clock, elapsed)
            assert {k for k, deadline in expected.items() if deadline <= clock.monotonic()} == set(
                expired
            )
            assert len(set(expired)) == len(expired)
            for expired_key in expired:
                del expected[expired_key]

    asyncio.run(check())


@given(period=st.floats(0.1, 60), seed=st.integers(0, 99))
def test_jitter_is_at_most_a_tenth_of_the_period_or_half_a_second(period, seed) -> None:
    jittered = add_jitter(period, Random(seed), now=seed / 7)
    assert abs(jittered - period) <= min(0.5, period / 10) + 1e-9


def test_heartbeats_of_many_nodes_arrive_in_a_few_batches() -> None:
    rng = Random(1)
    moments = [rng.uniform(0, 1) for _ in range(1000)]
    arrivals = {round(now + add_jitter(5, rng, now), 6) for now in moments}
    assert 15 <= len(arrivals) <= 20

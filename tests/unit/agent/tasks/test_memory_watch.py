"""The timing of restart requests above a memory threshold."""

import asyncio

from tests.fakes.clock import FakeClock
from workers.agent.tasks import memory_watch

MIB = 1 << 20


async def reports(samples: list[int]) -> dict[int, str]:
    """Watch a threshold of 100 MiB, and return the reports by the number of their sample."""
    clock, taken, reported = FakeClock(), [], {}

    async def measure() -> int:
        taken.append(samples[len(taken)])
        return taken[-1] * MIB

    def report(text: str) -> None:
        reported[len(taken)] = text

    watch = asyncio.create_task(memory_watch.watch(100 * MIB, measure, report, clock))
    for _ in samples:
        await clock.wait_sleepers()
        clock.advance(seconds=memory_watch.SAMPLE_SECONDS)
    await clock.wait_sleepers()
    watch.cancel()
    return reported


async def test_short_peaks_request_nothing():
    assert not any((await reports([200, 200, 100, 200, 200, 50])).values())


async def test_request_follows_three_samples_and_is_withdrawn():
    request = "restart requested: memory use is 130 MiB, above the threshold of 100 MiB"
    assert {3: request, 5: ""} == await reports([110, 120, 130, 140, 90])


async def test_request_is_repeated_every_five_minutes():
    assert [3, 63, 123] == list(await reports([200] * 130))

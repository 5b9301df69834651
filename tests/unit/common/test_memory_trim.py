"""When freed memory is returned to the system."""

import asyncio

import pytest

from tests.fakes.clock import FakeClock
from tests.support.faults.descriptors import no_descriptors
from workers.common.memory_trim import MemoryTrimmer, should_trim

MEBIBYTE = 1 << 20


@pytest.mark.parametrize(
    ("resident", "cpu_load", "expected"),
    [(900, 0.01, True), (900, 0.9, False), (68, 0.01, False), (60, 0.0, False)],
    ids=["after a burst", "during a burst", "near baseline", "below baseline"],
)
def test_trim_runs_when_idle_after_burst(resident: int, cpu_load: float, expected: bool) -> None:
    assert expected == should_trim(resident * MEBIBYTE, 66 * MEBIBYTE, cpu_load)


async def test_trimmer_survives_a_shortage_of_descriptors() -> None:
    clock = FakeClock()
    running = asyncio.create_task(MemoryTrimmer(clock).run())
    await clock.wait_sleepers()
    with no_descriptors():
        clock.advance(seconds=10)
        await asyncio.sleep(0)
    assert not running.done()
    running.cancel()

"""Tests for the external CA signing queue."""

import asyncio
from random import Random

from swarmd.errors import UnavailableError
from tests.fakes.clock import FakeClock
from workers.manager.membership.ca.external_queue import ExternalSigningQueue


class FakeCA:
    """An external CA that signs for every node except those in `failing`."""

    def __init__(self, failing: set[str]) -> None:
        self.failing = failing
        self.signed: set[str] = set()
        self.attempts = 0

    async def sign(self, node_id: str) -> bool:
        await asyncio.sleep(0)
        if node_id in self.signed:
            return True
        self.attempts += 1
        if node_id in self.failing:
            raise UnavailableError("HTTP status 500")
        self.signed.add(node_id)
        return False


async def run_pending() -> None:
    for _ in range(200):
        await asyncio.sleep(0)


async def test_failing_request_is_retried_without_blocking_others() -> None:
    clock, ca = FakeClock(), FakeCA({"n3"})
    async with ExternalSigningQueue(ca.sign, clock, Random(1)) as queue:
        for number in range(20):
            queue.submit(f"n{number}")
        await run_pending()
        assert 19 == len(ca.signed)
        before = ca.attempts
        queue.submit("n3")  # already waiting for a retry
        await run_pending()
        assert before == ca.attempts
        ca.failing.clear()
        clock.advance(seconds=1.0)
        await run_pending()
    assert 20 == len(ca.signed)

"""An external CA that is silent, or has trouble with one request, holds up nobody else's."""

import asyncio
from random import Random

from swarmd.errors import UnavailableError
from tests.fakes.clock import FakeClock
from workers.manager.ca.external_queue import ExternalSigningQueue


class Asked:
    """Signs for all but `awkward`, and says who came."""

    def __init__(self, awkward: set[str]) -> None:
        self.awkward = awkward
        self.signed: set[str] = set()
        self.tries = 0

    async def ask(self, node_id: str) -> bool:
        await asyncio.sleep(0)
        if node_id in self.signed:
            return True
        self.tries += 1
        if node_id in self.awkward:
            raise UnavailableError("it answers with status 500")
        self.signed.add(node_id)
        return False


async def turns() -> None:
    for _ in range(200):
        await asyncio.sleep(0)


async def test_one_that_cannot_be_signed_yet_is_tried_again_while_others_are_signed() -> None:
    clock, asked = FakeClock(), Asked({"n3"})
    async with ExternalSigningQueue(asked.ask, clock, Random(1)) as outside:
        for number in range(20):
            outside.submit(f"n{number}")
        await turns()
        assert 19 == len(asked.signed)
        before = asked.tries
        outside.submit("n3")  # it is under way, and waits for its next try
        await turns()
        assert before == asked.tries
        asked.awkward.clear()
        clock.advance(seconds=1.0)
        await turns()
    assert 20 == len(asked.signed)

"""A node registers again when its problems change, at a limited rate."""

import asyncio
import contextlib
from collections.abc import Callable

from swarmd import api
from swarmd.rules.scheduling import node_problems
from swarmd.rules.scheduling.node_problems import ProblemKind
from tests.fakes.clock import FakeClock
from workers.agent.common.problems import Problems
from workers.agent.session.description import DescriptionChangedError
from workers.agent.session.problem_publisher import ProblemPublisher


async def registrations(message_at: Callable[[int], str]) -> list[tuple[int, str]]:
    """Return the second and the storage problem of each registration in five minutes."""
    clock, problems, registered = FakeClock(), Problems(), []
    publisher = ProblemPublisher(problems, clock)

    async def run_sessions() -> None:
        while True:
            node = api.Node()
            publisher.describe(node.description)
            message = node_problems.of(node).get(ProblemKind.STORAGE, "")
            registered.append((int(clock.monotonic()), message))
            with contextlib.suppress(DescriptionChangedError):
                await publisher.follow(None)

    agent = asyncio.create_task(run_sessions())
    for second in range(300):
        problems.set(ProblemKind.STORAGE, message_at(second))
        for _ in range(10):
            await asyncio.sleep(0)
        clock.advance(seconds=1)
    agent.cancel()
    return registered


async def test_start_and_end_are_published_at_once():
    result = await registrations(lambda second: "full" if 5 <= second < 7 else "")
    assert [(0, ""), (5, "full"), (7, "")] == result


async def test_changing_message_is_published_once_a_minute():
    result = await registrations(lambda second: f"error {second}")
    assert [0, 60, 120, 180, 240] == [second for second, _ in result]


async def test_flapping_is_damped_and_ends_in_the_final_state():
    result = await registrations(lambda second: "full" if second % 2 and second < 200 else "")
    assert len(result) < 30
    assert "" == result[-1][1]

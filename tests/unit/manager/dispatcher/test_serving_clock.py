"""Tests that a stalled manager does not mark healthy nodes as down."""

import asyncio
from collections.abc import AsyncIterator

import pytest

from tests.unit.manager.dispatcher.agents import DOWN, READY, Cluster, run_pending


@pytest.fixture
async def monitored(cluster: Cluster) -> AsyncIterator[Cluster]:
    """Provide a cluster whose dispatcher detects event loop stalls."""
    runner = asyncio.create_task(cluster.dispatcher.serving_clock.run())
    await run_pending()
    yield cluster
    runner.cancel()
    await asyncio.gather(runner, return_exceptions=True)


async def advance_smoothly(cluster: Cluster, seconds: float) -> None:
    """Advance the clock in steps that are too small to count as stalls."""
    for _ in range(round(seconds * 2)):
        cluster.clock.advance(seconds=0.5)
        await run_pending()


def state(cluster: Cluster) -> int:
    return cluster.node("n1").status.state


async def test_stall_does_not_count_towards_deadline(monitored: Cluster) -> None:
    await (await monitored.agent()).register()
    monitored.clock.advance(seconds=60)  # simulates a stalled event loop
    await run_pending()
    await advance_smoothly(monitored, 10)
    assert READY == state(monitored)


async def test_deadline_still_expires_after_stall(
    monitored: Cluster,
) -> None:
    await (await monitored.agent()).register()
    monitored.clock.advance(seconds=60)
    await run_pending()
    await advance_smoothly(monitored, 17)
    await monitored.wait(lambda: state(monitored) == DOWN)


async def test_pending_heartbeat_is_handled_before_deadline_expires(cluster: Cluster) -> None:
    agent = await cluster.agent()
    await agent.register()

    async def deliver_heartbeat() -> None:
        await agent.heartbeat()

    cluster.drain_calls = deliver_heartbeat
    await cluster.advance(40)
    assert READY == state(cluster)


async def test_slow_calls_extend_deadlines(cluster: Cluster) -> None:
    """An agent whose call timed out needs time to retry."""
    await (await cluster.agent()).register()
    delays = iter([5.0, 0.0])

    async def drain_slowly() -> None:
        await cluster.clock.sleep(next(delays))

    cluster.drain_calls = drain_slowly
    await cluster.advance(24)
    assert READY == state(cluster)
    await cluster.advance(10)
    await cluster.wait(lambda: state(cluster) == DOWN)


@pytest.mark.parametrize("call", ["Assignments", "Tasks", "UpdateTaskStatus"])
async def test_any_session_call_counts_as_heartbeat(cluster: Cluster, call: str) -> None:
    agent = await cluster.agent()
    await agent.register()
    for _ in range(4):
        await cluster.advance(8)
        if call == "UpdateTaskStatus":
            await agent.report()
        else:
            stream = agent.streams(call)
            await anext(stream)
            await stream.aclose()
    assert READY == state(cluster)

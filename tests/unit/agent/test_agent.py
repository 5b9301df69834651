"""Tests for the agent's reconnection backoff."""

import asyncio
import itertools
import random
from types import SimpleNamespace

import pytest

from swarmd import api
from swarmd.errors import (
    NotFoundError,
    PermissionDeniedError,
    Status,
    SwarmError,
    UnauthenticatedError,
    UnavailableError,
)
from swarmd.rpc.errors import from_status
from swarmd.state.peers_file import Remote
from tests.fakes.clock import FakeClock
from workers.agent.agent import Agent
from workers.agent.common.remotes import Remotes
from workers.agent.session.manager_contact import ManagerContact
from workers.agent.session.reporter import Reporter
from workers.manager.dispatcher.sessions import NodeNotRegisteredError


class Managers:
    """Fake managers that fail every connection attempt and record its time."""

    def __init__(self, clock: FakeClock, error: SwarmError) -> None:
        self.clock = clock
        self.error = error
        self.attempts: list[tuple[float, str]] = []

    def dial(self, address: str):
        self.attempts.append((self.clock.monotonic(), address))
        raise self.error


async def describe() -> api.NodeDescription:
    return api.NodeDescription()


async def configure(node: api.Node) -> None:
    pass


async def measure_delays(managers: Managers, remotes: Remotes, seconds: float, path) -> list[float]:
    """Run an agent for `seconds` and return the delays between its connection attempts."""
    agent = Agent(
        dial=managers.dial,
        describe=describe,
        configure=configure,
        on_message=lambda _: None,
        tasks=SimpleNamespace(contact=ManagerContact(managers.clock, lambda: None)),
        reporter=Reporter(managers.clock, random.Random(0)),
        remotes=remotes,
        peers=path,
        clock=managers.clock,
        rng=random.Random(0),
    )
    running = asyncio.create_task(agent.run())
    while True:
        await managers.clock.wait_sleepers()
        delay = managers.clock.next_deadline - managers.clock.monotonic()
        if managers.clock.monotonic() + delay > seconds:
            break
        managers.clock.advance(seconds=delay)
        for _ in range(10):
            await asyncio.sleep(0)
    running.cancel()
    await asyncio.wait([running])
    assert running.cancelled()
    times = [time for time, _ in managers.attempts]
    return [after - before for before, after in itertools.pairwise(times)]


@pytest.fixture
def clock() -> FakeClock:
    return FakeClock()


@pytest.fixture
def remotes() -> Remotes:
    return Remotes(random.Random(0), [Remote("m", "10.0.0.1:4242")])


async def test_retries_are_quick_at_first_then_back_off(clock, remotes, tmp_path) -> None:
    delays = await measure_delays(
        Managers(clock, UnavailableError("gone")), remotes, 120, tmp_path / "s"
    )
    assert 0.05 <= delays[0] <= 0.1
    assert all(0.1 <= delay <= 0.2 for delay in delays[1:21])
    assert all(0.5 <= delay <= 1 for delay in delays[21:101])
    assert all(4 <= delay <= 8.0001 for delay in delays[-5:])


@pytest.mark.parametrize(
    ("error", "expected"),
    [
        (NotFoundError("node", "n"), "does not know this node; if it was removed"),
        (PermissionDeniedError("node n was removed from the cluster"), "node was removed"),
        (UnauthenticatedError("expired"), "does not accept this node's certificate"),
    ],
)
async def test_rejected_node_warns_once_and_retries_slowly(
    clock, remotes, tmp_path, caplog, *, error, expected
) -> None:
    delays = await measure_delays(Managers(clock, error), remotes, 600, tmp_path / "s")
    assert all(30 <= delay <= 60 for delay in delays[7:])
    assert 1 == sum(expected in record.message for record in caplog.records)


async def test_expired_session_is_not_reported_as_a_removal(clock, remotes, tmp_path, caplog):
    managers = Managers(clock, from_status(Status.NOT_FOUND, str(NodeNotRegisteredError())))
    delays = await measure_delays(managers, remotes, 60, tmp_path / "s")
    assert delays[0] <= 0.2
    assert {"no session with the manager"} == {record.message for record in caplog.records}


async def test_every_manager_is_tried(clock, tmp_path) -> None:
    remotes = Remotes(random.Random(0), [Remote(name, f"{name}:4242") for name in "abc"])
    managers = Managers(clock, UnavailableError("gone"))
    await measure_delays(managers, remotes, 30, tmp_path / "s")
    assert {"a:4242", "b:4242", "c:4242"} == {address for _, address in managers.attempts}


async def test_agent_waits_until_a_manager_is_known(clock, tmp_path) -> None:
    remotes = Remotes(random.Random(0))
    managers = Managers(clock, UnavailableError("gone"))
    running = asyncio.create_task(measure_delays(managers, remotes, 1, tmp_path / "s"))
    await asyncio.sleep(0)
    remotes.prefer(["127.0.0.1:4242"])
    await running
    assert {"127.0.0.1:4242"} == {address for _, address in managers.attempts}

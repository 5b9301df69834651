"""Who is introduced, when, with which keys; and what is said of an engine that does not answer."""

import asyncio
import logging
from random import Random

import pytest

from swarmd import api
from swarmd.store import MemoryBackend, Store
from tests.fakes.clock import FakeClock
from tests.support import builders
from tests.unit.manager.gossip.engines import Engine
from workers.manager.gossip.introducer import Introducer, engine_address
from workers.manager.gossip.messages import keyring
from workers.manager.key_manager import initial_keys, latest_lamport_time, rotate

READY, DOWN = api.NodeStatus.State.READY, api.NodeStatus.State.DOWN


def engine_node(host: str, state=READY, plugin: str = "overlay") -> api.Node:
    node = builders.node(state=state)
    node.status.addr = host
    node.description.engine.plugins.add(type="Network", name=plugin)
    return node


class World:
    """A store with its leader's introducer, and engines at addresses."""

    def __init__(self) -> None:
        self.clock = FakeClock()
        self.store = Store(MemoryBackend(), self.clock)
        self.engines: dict[str, Engine] = {}
        self.asked: list[str] = []
        self.keys: list[bytes] = []

    async def exchange(self, host, message, keys):
        self.asked.append(host)
        self.keys = list(keys)
        if host not in self.engines:
            raise ConnectionRefusedError("refused")
        return self.engines[host].push_pull(message)

    async def add(self, kind: str, *objects) -> None:
        await self.store.update(lambda tx: [getattr(tx, kind).create(one) for one in objects])

    async def join(self, host: str) -> Engine:
        self.engines[host] = Engine(host)
        await self.add("nodes", engine_node(host))
        return self.engines[host]

    async def settle(self) -> None:
        for _ in range(50):
            await asyncio.sleep(0)

    async def pass_time(self, seconds: float) -> None:
        for _ in range(int(seconds)):
            self.clock.advance(seconds=1)
            await self.settle()


@pytest.fixture
async def world():
    made = World()
    async with made.store:
        await made.add("clusters", builders.cluster(network_bootstrap_keys=initial_keys(Random(1))))
        introducer = Introducer(made.store, made.clock, Random(1), made.exchange)
        running = asyncio.create_task(introducer.run())
        await made.settle()
        yield made
        running.cancel()
        await asyncio.wait([running])


async def test_engines_meet_as_soon_as_they_are_ready(world):
    one = await world.join("10.0.0.1")
    await world.settle()
    assert [] == world.asked, "it has nobody to meet"
    other = await world.join("10.0.0.2")
    await world.settle()
    assert {one.name, other.name} == one.knows.keys() == other.knows.keys()


async def test_engines_that_lost_each_other_meet_again(world):
    one, other = await world.join("10.0.0.1"), await world.join("10.0.0.2")
    await world.settle()
    del one.knows[other.name], other.knows[one.name]
    await world.pass_time(20)
    assert {one.name, other.name} == one.knows.keys() == other.knows.keys()


async def test_the_keys_are_those_of_now(world):
    await world.join("10.0.0.1")
    await world.join("10.0.0.2")
    await world.settle()
    cluster = world.store.view().clusters.find()[0]
    before = list(cluster.network_bootstrap_keys)
    assert keyring(before) == world.keys
    after = rotate(before, latest_lamport_time(before), Random(2))

    def change(tx):
        own = tx.clusters.copy(cluster.id)
        del own.network_bootstrap_keys[:]
        own.network_bootstrap_keys.extend(after)
        tx.clusters.update(own)

    await world.store.update(change)
    await world.pass_time(20)
    assert keyring(after) == world.keys


async def test_an_engine_that_never_answers_is_named_once_and_holds_up_nobody(world, caplog):
    caplog.set_level(logging.WARNING)
    await world.add("nodes", engine_node("10.0.0.9"))
    one, other = await world.join("10.0.0.1"), await world.join("10.0.0.2")
    await world.settle()
    assert other.name in one.knows
    assert "" == caplog.text, "its port may open a moment later"
    await world.pass_time(200)
    (told,) = caplog.records
    assert "Is port 7946, TCP and UDP, open between all nodes?" in told.getMessage()


@pytest.mark.parametrize(
    ("address", "state", "plugin", "host"),
    [
        ("10.0.0.1", READY, "overlay", "10.0.0.1"),
        ("::ffff:10.0.0.1", READY, "overlay", "10.0.0.1"),
        ("10.0.0.1", DOWN, "overlay", ""),
        ("10.0.0.1", READY, "bridge", ""),
        ("127.0.0.1", READY, "overlay", ""),
        ("", READY, "overlay", ""),
    ],
)
def test_who_is_an_engine_to_be_introduced(address, state, plugin, host):
    assert host == engine_address(engine_node(address, state, plugin))

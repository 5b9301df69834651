"""Tests for the scheduling of gossip syncs."""

import asyncio
import logging
from random import Random

import pytest

from swarmd import api
from swarmd.store import MemoryBackend, Store
from tests.fakes.clock import FakeClock
from tests.support.objects import builders
from tests.unit.manager.features.gossip.engines import Engine
from workers.manager.features.gossip.introducer import Introducer, engine_address
from workers.manager.features.gossip.messages import keyring
from workers.manager.membership.key_manager import initial_keys, latest_lamport_time, rotate

READY, DOWN = api.NodeStatus.State.READY, api.NodeStatus.State.DOWN


def engine_node(host: str, state=READY, plugin: str = "overlay") -> api.Node:
    node = builders.node(state=state)
    node.status.addr = host
    node.description.engine.plugins.add(type="Network", name=plugin)
    return node


class Harness:
    """A store and a set of fake engines for an Introducer."""

    def __init__(self) -> None:
        self.clock = FakeClock()
        self.store = Store(MemoryBackend(), self.clock)
        self.engines: dict[str, Engine] = {}
        self.contacted: list[str] = []
        self.keys: list[bytes] = []

    async def exchange(self, host, message, keys):
        self.contacted.append(host)
        self.keys = list(keys)
        if host not in self.engines:
            raise ConnectionRefusedError("refused")
        return self.engines[host].push_pull(message)

    async def add(self, kind: str, *objects) -> None:
        await self.store.update(lambda tx: [getattr(tx, kind).create(obj) for obj in objects])

    async def join(self, host: str) -> Engine:
        self.engines[host] = Engine(host)
        await self.add("nodes", engine_node(host))
        return self.engines[host]

    async def settle(self) -> None:
        for _ in range(50):
            await asyncio.sleep(0)

    async def advance(self, seconds: float) -> None:
        for _ in range(int(seconds)):
            self.clock.advance(seconds=1)
            await self.settle()


@pytest.fixture
async def harness():
    harness = Harness()
    async with harness.store:
        await harness.add(
            "clusters", builders.cluster(network_bootstrap_keys=initial_keys(Random(1)))
        )
        introducer = Introducer(harness.store, harness.clock, Random(1), harness.exchange)
        running = asyncio.create_task(introducer.run())
        await harness.settle()
        yield harness
        running.cancel()
        await asyncio.wait([running])


async def test_engines_are_introduced_when_ready(harness):
    first = await harness.join("10.0.0.1")
    await harness.settle()
    assert [] == harness.contacted, "a single engine needs no sync"
    second = await harness.join("10.0.0.2")
    await harness.settle()
    assert {first.name, second.name} == first.members.keys() == second.members.keys()


async def test_partitioned_engines_are_reintroduced(harness):
    first, second = await harness.join("10.0.0.1"), await harness.join("10.0.0.2")
    await harness.settle()
    del first.members[second.name], second.members[first.name]
    await harness.advance(20)
    assert {first.name, second.name} == first.members.keys() == second.members.keys()


async def test_current_keys_are_used(harness):
    await harness.join("10.0.0.1")
    await harness.join("10.0.0.2")
    await harness.settle()
    cluster = harness.store.view().clusters.find()[0]
    before = list(cluster.network_bootstrap_keys)
    assert keyring(before) == harness.keys
    after = rotate(before, latest_lamport_time(before), Random(2))

    def change(tx):
        copy = tx.clusters.copy(cluster.id)
        del copy.network_bootstrap_keys[:]
        copy.network_bootstrap_keys.extend(after)
        tx.clusters.update(copy)

    await harness.store.update(change)
    await harness.advance(20)
    assert keyring(after) == harness.keys


async def test_unreachable_engine_is_logged_once_and_does_not_block_others(harness, caplog):
    caplog.set_level(logging.WARNING)
    await harness.add("nodes", engine_node("10.0.0.9"))
    first, second = await harness.join("10.0.0.1"), await harness.join("10.0.0.2")
    await harness.settle()
    assert second.name in first.members
    assert "" == caplog.text, "its port may open a moment later"
    await harness.advance(200)
    (record,) = caplog.records
    assert "port 7946 (TCP and UDP) is open between all nodes" in record.getMessage()


@pytest.mark.parametrize(
    ("address", "state", "plugin", "host"),
    [
        ("10.0.0.1", READY, "overlay", "10.0.0.1"),
        ("::ffff:10.0.0.1", READY, "overlay", "10.0.0.1"),
        ("10.0.0.1", api.NodeStatus.State.UNKNOWN, "overlay", "10.0.0.1"),
        ("10.0.0.1", DOWN, "overlay", ""),
        ("10.0.0.1", READY, "bridge", ""),
        ("127.0.0.1", READY, "overlay", ""),
        ("", READY, "overlay", ""),
    ],
)
def test_engine_address(address, state, plugin, host):
    assert host == engine_address(engine_node(address, state, plugin))

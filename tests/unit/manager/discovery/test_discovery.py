"""What nodes are told of networks, nodes, services and tasks, and that they are told all of it."""

import asyncio

import pytest

from swarmd import api
from swarmd.api import networks
from swarmd.api.protos.discovery_pb2 import FollowRequest
from swarmd.store import MemoryBackend, Store
from tests.fakes.clock import FakeClock
from tests.support import builders
from workers.manager.discovery import server
from workers.manager.discovery.server import DiscoveryApi

RUNNING, SHUTDOWN = api.TaskState.RUNNING, api.TaskState.SHUTDOWN


def network(name: str = "front", carrier: str = networks.NODES, **spec) -> api.Network:
    made = builders.network(name, **spec)
    made.driver_state.name = carrier
    return made


def attachment(on: api.Network, address: str) -> api.NetworkAttachment:
    return api.NetworkAttachment(network=on, addresses=[f"{address}/24"])


def running(service: api.Service, slot: int, on: api.Network, **fields) -> api.Task:
    task = builders.task(service=service, slot=slot, node_id="n1", **fields)
    task.status.state = task.desired_state = RUNNING
    task.networks.append(attachment(on, f"10.0.1.{slot}"))
    return task


class Follower:
    """A node that follows, and what it knows by now."""

    def __init__(self, discovery: DiscoveryApi) -> None:
        self._messages = discovery.Follow(FollowRequest(), None)
        self.known: dict[str, object] = {}
        self.complete = 0

    async def hear(self) -> None:
        """The next message, and those that belong to it."""
        more = True
        while more:
            async with asyncio.timeout(60):
                message = await anext(self._messages)
            if message.complete:
                self.known.clear()
                self.complete += 1
            for kind in (message.networks, message.nodes, message.services, message.tasks):
                self.known |= {one.id: one for one in kind}
            for key in message.removed:
                del self.known[key]
            more = message.more


class World:
    def __init__(self) -> None:
        self.clock = FakeClock()
        self.store = Store(MemoryBackend(), self.clock)
        self.discovery = DiscoveryApi(self.store, self.clock)
        self.loop: asyncio.Task[None] | None = None

    async def follow(self) -> Follower:
        """A manager that starts with what is there, and what a node hears first."""
        self.loop = asyncio.create_task(self.discovery.run())
        follower = Follower(self.discovery)
        await follower.hear()
        return follower

    async def add(self, kind: str, *objects) -> None:
        await self.store.update(lambda tx: [getattr(tx, kind).create(one) for one in objects])

    async def change(self, kind: str, key: str, **fields) -> None:
        def change(tx):
            table = getattr(tx, kind)
            one = table.copy(key)
            one.MergeFrom(type(one)(**fields))
            table.update(one)

        await self.store.update(change)

    async def pause(self) -> None:
        """Until the next batch may go."""
        await self.clock.wait_sleepers(1)
        self.clock.advance(seconds=1)


@pytest.fixture
async def world():
    made = World()
    async with made.store:
        yield made
        made.loop.cancel()
        await asyncio.wait([made.loop])


async def test_a_node_learns_where_a_service_is_and_when_it_moves(world):
    front = network()
    web = builders.service("shop_web", labels={"com.docker.stack.namespace": "shop"})
    web.spec.task.networks.add(target=front.id, aliases=["web"])
    node = builders.node()
    node.status.addr = "192.168.0.5"
    node.attachments.append(attachment(front, "10.0.1.200"))
    node.description.engine.plugins.add(type=networks.WIREGUARD, name="its key")
    await world.add("networks", front)
    await world.add("services", web)
    await world.add("nodes", node)
    first = running(web, 1, front)
    await world.add("tasks", first)
    follower = await world.follow()
    assert {front.id, web.id, node.id, first.id} == follower.known.keys()
    there = follower.known[node.id]
    assert ("192.168.0.5", "its key") == (there.host, there.wireguard_key)
    assert {front.id: "10.0.1.200"} == dict(follower.known[node.id].addresses)
    told = follower.known[web.id]
    assert ("shop_web", "shop", ["web"]) == (told.name, told.stack, told.networks[0].aliases)
    assert {front.id: "10.0.1.1"} == dict(follower.known[first.id].addresses)

    second = running(web, 2, front)
    await world.add("tasks", second)
    await follower.hear()
    await world.pause()
    await world.change("tasks", first.id, desired_state=SHUTDOWN)
    await follower.hear()
    assert second.id in follower.known
    assert first.id not in follower.known, "what is to stop takes no new connections"


async def test_what_engines_carry_or_is_on_no_network_is_not_told(world):
    theirs = network("engines", carrier=networks.OVERLAY)
    web, plain = builders.service("web"), builders.service("plain")
    web.spec.task.networks.add(target=theirs.id)
    await world.add("networks", theirs)
    await world.add("services", web, plain)
    await world.add("tasks", running(web, 1, theirs), builders.task(service=plain, slot=1))
    await world.add("nodes", builders.node())
    follower = await world.follow()
    assert {} == follower.known


async def test_a_service_is_named_once_its_network_is_carried(world):
    front = network(carrier="")
    web = builders.service("web")
    web.spec.task.networks.add(target=front.id)
    await world.add("networks", front)
    await world.add("services", web)
    follower = await world.follow()
    assert {} == follower.known
    await world.change("networks", front.id, driver_state=api.Driver(name=networks.NODES))
    await follower.hear()
    assert {front.id, web.id} == follower.known.keys()


async def test_a_host_process_says_which_port_it_chose(world):
    front, web = network(), builders.service("web")
    task = running(web, 1, front)
    task.status.port_status.ports.add(target_port=80, published_port=41_234)
    await world.add("networks", front)
    await world.add("tasks", task)
    follower = await world.follow()
    assert {80: 41_234} == dict(follower.known[task.id].chosen_ports)


async def test_a_follower_that_falls_behind_is_told_everything(world, monkeypatch):
    front, web = network(), builders.service("web")
    follower = await world.follow()
    await world.add("networks", front)
    for slot in range(1, 2 + server._KEPT_BATCHES):
        await world.pause()
        await world.add("tasks", running(web, slot, front))
    await world.pause()
    await follower.hear()
    assert (2, 2 + server._KEPT_BATCHES) == (follower.complete, len(follower.known))


async def test_a_large_cluster_comes_in_messages_that_belong_together(world, monkeypatch):
    monkeypatch.setattr(server, "_MOST_IN_A_MESSAGE", 10)
    front, web = network(), builders.service("web")
    await world.add("networks", front)
    await world.add("tasks", *(running(web, slot, front) for slot in range(1, 25)))
    follower = await world.follow()
    assert (1, 25) == (follower.complete, len(follower.known))

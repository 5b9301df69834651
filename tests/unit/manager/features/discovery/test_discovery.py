"""Tests for the Discovery service."""

import asyncio

import pytest

from swarmd import api
from swarmd.api import conditions, networks, nodes
from swarmd.api.protos.discovery_pb2 import FollowRequest
from swarmd.store import MemoryBackend, Store
from tests.fakes.clock import FakeClock
from tests.support.objects import builders
from workers.manager.features.discovery import records, server
from workers.manager.features.discovery.server import DiscoveryApi

RUNNING, SHUTDOWN = api.TaskState.RUNNING, api.TaskState.SHUTDOWN


def network(name: str = "front", driver: str = networks.NODES, **spec) -> api.Network:
    result = builders.network(name, **spec)
    result.driver_state.name = driver
    return result


def attachment(overlay: api.Network, address: str) -> api.NetworkAttachment:
    return api.NetworkAttachment(network=overlay, addresses=[f"{address}/24"])


def running_task(service: api.Service, slot: int, overlay: api.Network, **fields) -> api.Task:
    task = builders.task(service=service, slot=slot, node_id="n1", **fields)
    task.status.state = task.desired_state = RUNNING
    task.networks.append(attachment(overlay, f"10.0.1.{slot}"))
    return task


class Subscriber:
    """A client of the Follow stream and the records that it has received."""

    def __init__(self, discovery: DiscoveryApi) -> None:
        self._messages = discovery.Follow(FollowRequest(), None)
        self.records: dict[str, object] = {}
        self.complete = 0

    async def receive(self) -> None:
        """Receive one update, which may span several messages."""
        more = True
        while more:
            async with asyncio.timeout(60):
                message = await anext(self._messages)
            if message.complete:
                self.records.clear()
                self.complete += 1
            for kind in (message.networks, message.nodes, message.services, message.tasks):
                self.records |= {obj.id: obj for obj in kind}
            for task in message.starting_tasks:
                self.records.pop(task.id, None)
            for key in message.removed:
                del self.records[key]
            more = message.more


class Harness:
    def __init__(self) -> None:
        self.clock = FakeClock()
        self.store = Store(MemoryBackend(), self.clock)
        self.discovery = DiscoveryApi(self.store, self.clock)
        self.loop: asyncio.Task[None] | None = None

    async def follow(self) -> Subscriber:
        """Start the service and return a subscriber that has received the snapshot."""
        self.loop = asyncio.create_task(self.discovery.run())
        subscriber = Subscriber(self.discovery)
        await subscriber.receive()
        return subscriber

    async def add(self, kind: str, *objects) -> None:
        await self.store.update(lambda tx: [getattr(tx, kind).create(obj) for obj in objects])

    async def change(self, kind: str, key: str, **fields) -> None:
        def change(tx):
            table = getattr(tx, kind)
            obj = table.copy(key)
            obj.MergeFrom(type(obj)(**fields))
            table.update(obj)

        await self.store.update(change)

    async def pause(self) -> None:
        """Advance the clock past the batch interval."""
        await self.clock.wait_sleepers(1)
        self.clock.advance(seconds=1)


@pytest.fixture
async def harness():
    result = Harness()
    async with result.store:
        yield result
        result.loop.cancel()
        await asyncio.wait([result.loop])


async def test_subscriber_receives_snapshot_and_task_changes(harness):
    front = network()
    web = builders.service("shop_web", labels={"com.docker.stack.namespace": "shop"})
    web.spec.task.networks.add(target=front.id, aliases=["web"])
    node = builders.node()
    node.status.addr = "192.168.0.5"
    node.attachments.append(attachment(front, "10.0.1.200"))
    node.description.engine.plugins.add(type=networks.WIREGUARD, name="its key")
    await harness.add("networks", front)
    await harness.add("services", web)
    await harness.add("nodes", node)
    first = running_task(web, 1, front)
    await harness.add("tasks", first)
    subscriber = await harness.follow()
    assert {front.id, web.id, node.id, first.id} == subscriber.records.keys()
    node_record = subscriber.records[node.id]
    assert ("192.168.0.5", "its key") == (node_record.host, node_record.wireguard_key)
    assert {front.id: "10.0.1.200"} == dict(subscriber.records[node.id].addresses)
    service_record = subscriber.records[web.id]
    assert ("shop_web", "shop", ["web"]) == (
        service_record.name,
        service_record.stack,
        service_record.networks[0].aliases,
    )
    assert {front.id: "10.0.1.1"} == dict(subscriber.records[first.id].addresses)

    second = running_task(web, 2, front)
    await harness.add("tasks", second)
    await subscriber.receive()
    await harness.pause()
    await harness.change("tasks", first.id, desired_state=SHUTDOWN)
    await subscriber.receive()
    assert second.id in subscriber.records
    assert first.id not in subscriber.records, "a stopping task must not get new connections"


async def test_objects_outside_swarmd_networks_are_omitted(harness):
    docker_network = network("engines", driver=networks.OVERLAY)
    web, plain = builders.service("web"), builders.service("plain")
    web.spec.task.networks.add(target=docker_network.id)
    await harness.add("networks", docker_network)
    await harness.add("services", web, plain)
    await harness.add(
        "tasks", running_task(web, 1, docker_network), builders.task(service=plain, slot=1)
    )
    await harness.add("nodes", builders.node())
    subscriber = await harness.follow()
    assert {} == subscriber.records


async def test_service_appears_once_its_network_is_allocated(harness):
    front = network(driver="")
    web = builders.service("web")
    web.spec.task.networks.add(target=front.id)
    await harness.add("networks", front)
    await harness.add("services", web)
    subscriber = await harness.follow()
    assert {} == subscriber.records
    await harness.change("networks", front.id, driver_state=api.Driver(name=networks.NODES))
    await subscriber.receive()
    assert {front.id, web.id} == subscriber.records.keys()


async def test_service_record_includes_virtual_ip(harness):
    front, web = network(), builders.service("web")
    web.spec.task.networks.add(target=front.id)
    web.endpoint.virtual_ips.add(network_id=front.id, native_addr="10.0.1.9/24")
    await harness.add("networks", front)
    await harness.add("services", web)
    subscriber = await harness.follow()
    assert "10.0.1.9" == subscriber.records[web.id].networks[0].virtual_ip


async def test_task_record_includes_dynamic_ports(harness):
    front, web = network(), builders.service("web")
    task = running_task(web, 1, front)
    task.status.port_status.ports.add(target_port=80, published_port=41_234)
    await harness.add("networks", front)
    await harness.add("tasks", task)
    subscriber = await harness.follow()
    assert {80: 41_234} == dict(subscriber.records[task.id].chosen_ports)


async def test_slow_subscriber_receives_new_snapshot(harness, monkeypatch):
    front, web = network(), builders.service("web")
    subscriber = await harness.follow()
    await harness.add("networks", front)
    for slot in range(1, 2 + server._MAX_BATCHES):
        await harness.pause()
        await harness.add("tasks", running_task(web, slot, front))
    await harness.pause()
    await subscriber.receive()
    assert (2, 2 + server._MAX_BATCHES) == (subscriber.complete, len(subscriber.records))


async def test_large_snapshot_is_split_into_messages(harness, monkeypatch):
    monkeypatch.setattr(server, "_MAX_RECORDS_PER_MESSAGE", 10)
    front, web = network(), builders.service("web")
    await harness.add("networks", front)
    await harness.add("tasks", *(running_task(web, slot, front) for slot in range(1, 25)))
    subscriber = await harness.follow()
    assert (1, 25) == (subscriber.complete, len(subscriber.records))


async def test_starting_tasks_have_their_own_list(harness):
    front, web = network(), builders.service("web")
    starting, delayed = running_task(web, 1, front), running_task(web, 2, front)
    starting.status.state = api.TaskState.STARTING
    delayed.status.state = delayed.desired_state = api.TaskState.READY
    await harness.add("tasks", starting, delayed)
    await harness.follow()
    message = await anext(harness.discovery.Follow(FollowRequest(), None))
    assert not message.tasks
    assert [starting.id] == [task.id for task in message.starting_tasks]


@pytest.mark.parametrize(
    ("hostname", "expected"),
    [("db", ["db"]), ("{{.Node.Hostname}}-{{.Task.Slot}}", ["alpha-1"]), ("{{.Missing}}", [])],
)
async def test_task_record_includes_names(harness, hostname, expected):
    node, task = builders.node(), running_task(builders.service("web"), 1, network())
    node.description.hostname = "alpha"
    task.node_id = node.id
    task.spec.container.MergeFrom(api.ContainerSpec(image="busybox", hostname=hostname))
    task.status.container.container_id = "c" * 64
    await harness.add("nodes", node)
    await harness.add("tasks", task)
    subscriber = await harness.follow()
    assert [f"web.1.{task.id}", *expected, "c" * 12] == subscriber.records[task.id].names


@pytest.mark.parametrize(
    ("state", "message", "labels", "is_up"),
    [
        ("READY", "", {}, True),
        ("UNKNOWN", "a new leader", {}, True),
        ("UNKNOWN", conditions.NodeCondition.RESTARTING.text(), {}, False),
        ("DISCONNECTED", conditions.NodeCondition.SHUTTING_DOWN.text(), {}, False),
        ("DOWN", "", {}, False),
        ("READY", "", {nodes.REBOOTING: "active"}, False),
    ],
)
def test_record_shows_whether_a_node_is_up(state, message, labels, is_up):
    node = api.Node(
        status={"state": state, "message": message}, spec={"annotations": {"labels": labels}}
    )
    node.attachments.append(attachment(network(), "10.0.1.1"))
    assert records.from_node(node).is_up is is_up

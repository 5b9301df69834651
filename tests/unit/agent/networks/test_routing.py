"""The saved routing view, as written by the agent and read by the DNS server."""

import asyncio
import contextlib
from random import Random

import pytest

from swarmd import api
from swarmd.api.conditions import StopReason
from swarmd.api.protos.discovery_pb2 import FollowResponse
from swarmd.common.clock import SystemClock
from swarmd.common.concurrency import background
from swarmd.state.dynamic_ports import DynamicPorts
from swarmd.state.state_dir import StateDir
from tests.unit.agent.networks.records import NODE, State, listing, replica
from workers.agent.networks.discovery import Discovery
from workers.agent.networks.host import CacheFile, NetworkHost
from workers.agent.networks.ingress import drain
from workers.agent.networks.routing import Routing
from workers.names.setup import load_snapshot


@pytest.fixture
def state_dir(tmp_path) -> StateDir:
    directory = StateDir(tmp_path)
    directory.make()
    return directory


@contextlib.asynccontextmanager
async def running(state_dir: StateDir, *local: api.Task):
    clock = SystemClock()
    routing = Routing("n1", Discovery(clock, Random(1)), state_dir, NetworkHost(), clock)
    run = routing.run(lambda: [(task, task.status) for task in local], lambda: NODE)
    async with asyncio.timeout(60), background(run):
        await routing.loop.sync()
        yield routing


async def publish(routing: Routing, *listed: api.Task) -> None:
    routing.records.set(listing(*listed))
    await routing.snapshot.wait_until(lambda: routing.snapshot.value.complete)


async def test_dns_server_needs_only_the_saved_view(state_dir):
    ports = {("10.0.1.11", 80): 20001}
    DynamicPorts(state_dir.volatile.dynamic_ports).record("t1", ports)
    async with running(state_dir, replica(1, reason=StopReason.UNHEALTHY)) as routing:
        await publish(routing, replica(1), replica(2, "n2"))
    state_dir.volatile.dynamic_ports.unlink()
    snapshot = load_snapshot(state_dir)
    assert ("n1", ports) == (snapshot.node_id, snapshot.dynamic_ports())
    assert ["t2"] == [task.id for task in snapshot.tasks(snapshot.find_service("web"))]


async def test_view_and_generation_continue_after_a_restart_without_a_manager(state_dir):
    async with running(state_dir) as routing:
        await publish(routing, replica(2, "n2"), replica(3, "n2", state=State.STARTING))
    async with running(state_dir, replica(1)) as routing:
        await routing.snapshot.wait_until(lambda: routing.snapshot.value.local.generation == 2)
    saved = load_snapshot(state_dir).discovery
    assert {"t1", "t2"} == {task.id for task in saved.tasks}
    assert ["t3"] == [task.id for task in saved.starting_tasks]


@pytest.mark.parametrize("content", [None, b"", b"\xff\xff"])
async def test_lost_file_is_not_an_empty_cluster(state_dir, content):
    async with running(state_dir) as routing:
        await publish(routing, replica(2, "n2"))
    previous = load_snapshot(state_dir)
    state_dir.discovery.unlink()
    if content is not None:
        state_dir.discovery.write_bytes(content)
    assert previous is load_snapshot(state_dir, previous)
    assert not load_snapshot(state_dir).is_known
    async with running(state_dir, replica(1)) as routing:
        await routing.snapshot.wait_until(lambda: routing.snapshot.value != FollowResponse())
    assert previous is load_snapshot(state_dir, previous)
    partial = load_snapshot(state_dir)
    assert (False, {"front": "10.0.1.1"}) == (partial.is_known, partial.node_addresses)


async def test_hung_disk_does_not_delay_the_view(state_dir, monkeypatch):
    monkeypatch.setattr(CacheFile, "save", lambda *_: asyncio.Event().wait())
    async with running(state_dir) as routing:
        for slot in (2, 3):
            routing.records.set(listing(replica(slot, "n2")))
            await routing.view.next.wait()
            assert [f"t{slot}"] == list(routing.view.value.tasks)


async def test_handover_ends_if_the_manager_lists_no_replacement(state_dir, monkeypatch):
    monkeypatch.setattr(drain, "_DISCOVERY_TIMEOUT", 0)
    old = replica(1, desired=State.SHUTDOWN, reason=StopReason.REQUESTED)
    async with running(state_dir, old) as routing:
        await publish(routing, old)
        assert "t1" in routing.view.value.tasks
        await drain.wait_replacement_listed(old, routing)
        await routing.loop.sync()
        assert {} == routing.view.value.tasks

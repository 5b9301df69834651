"""The service discovery client, tested over real gRPC."""

import asyncio
from pathlib import Path
from random import Random

import pytest
from grpc import aio

from swarmd.api.protos.discovery_pb2 import FollowResponse, FoundService, FoundTask
from swarmd.api.protos.discovery_pb2_grpc import (
    DiscoveryServicer,
    add_DiscoveryServicer_to_server,
)
from swarmd.common.clock import SystemClock
from workers.agent.common.problems import Problems
from workers.agent.networks.discovery import Discovery
from workers.common import reconcile


class FakeManager(DiscoveryServicer):
    def __init__(self) -> None:
        self.to_send: asyncio.Queue[FollowResponse | None] = asyncio.Queue()

    async def Follow(self, request, context):  # noqa: N802
        while message := await self.to_send.get():
            yield message


@pytest.fixture
async def channel(tmp_path: Path, manager: FakeManager):
    server = aio.server()
    add_DiscoveryServicer_to_server(manager, server)
    address = f"unix:{tmp_path}/manager.sock"
    server.add_insecure_port(address)
    await server.start()
    async with aio.insecure_channel(address) as channel:
        yield channel
    await server.stop(None)


@pytest.fixture
def manager() -> FakeManager:
    return FakeManager()


def make_discovery() -> Discovery:
    return Discovery(SystemClock(), Random(1))


async def test_updates_are_applied(channel, manager):
    discovery = make_discovery()
    changes = aiter(discovery.records)
    await anext(changes)
    follower = asyncio.create_task(discovery.follow(channel))
    web, tasks = (
        FoundService(id="web"),
        [FoundTask(id=task_id, service_id="web") for task_id in "ab"],
    )
    manager.to_send.put_nowait(FollowResponse(complete=True, services=[web], more=True))
    manager.to_send.put_nowait(FollowResponse(tasks=tasks))
    async with asyncio.timeout(60):
        await anext(changes)
    assert tasks == list(discovery.records.value.tasks.values()), (
        "a batch must be applied atomically"
    )

    manager.to_send.put_nowait(FollowResponse(removed=["a"]))
    async with asyncio.timeout(60):
        await anext(changes)
    assert tasks[1:] == list(discovery.records.value.tasks.values())

    manager.to_send.put_nowait(None)  # a new leader then sends a complete snapshot
    manager.to_send.put_nowait(FollowResponse(complete=True, services=[web]))
    async with asyncio.timeout(60):
        await anext(changes)
    assert [] == list(discovery.records.value.tasks.values())
    follower.cancel()


async def test_stops_following_manager_without_discovery_support(tmp_path):
    server = aio.server()
    address = f"unix:{tmp_path}/manager.sock"
    server.add_insecure_port(address)
    await server.start()
    async with aio.insecure_channel(address) as channel, asyncio.timeout(60):
        await make_discovery().follow(channel)
    await server.stop(None)


async def test_broken_stream_is_reported_once(channel, manager, caplog, monkeypatch):
    caplog.set_level("INFO", "workers.agent.common.problems")
    monkeypatch.setitem(reconcile._TOLERATED_SECONDS, "agent", 0)
    discovery = make_discovery()
    changes = aiter(discovery.records)
    await anext(changes)
    for message in (None, None, None, FollowResponse(complete=True)):
        manager.to_send.put_nowait(message)
    with reconcile.reporting_to(Problems().set):
        follower = asyncio.create_task(discovery.follow(channel))
    await anext(changes)
    follower.cancel()
    assert ["WARNING", "INFO"] == [record.levelname for record in caplog.records]
    assert "failed to follow service discovery" in str(vars(caplog.records[0]))

"""The service discovery client and its cache file, tested over real gRPC."""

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
from swarmd.clock import SystemClock
from workers.agent.networks.discovery import Discovery
from workers.agent.networks.host import NetworkHost
from workers.agent.problems import Problems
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


def make_discovery(directory: Path) -> Discovery:
    return Discovery(NetworkHost().file(directory / "discovery"), SystemClock(), Random(1))


async def test_updates_are_applied_and_cached(tmp_path, channel, manager):
    discovery = make_discovery(tmp_path)
    changes = aiter(discovery.changes())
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
    assert tasks == discovery.service_tasks("web"), "a batch must be applied atomically"

    manager.to_send.put_nowait(FollowResponse(removed=["a"]))
    async with asyncio.timeout(60):
        await anext(changes)
    assert tasks[1:] == discovery.service_tasks("web")
    assert tasks[1:] == make_discovery(tmp_path).service_tasks("web")

    manager.to_send.put_nowait(None)  # a new leader then sends a complete snapshot
    manager.to_send.put_nowait(FollowResponse(complete=True, services=[web]))
    async with asyncio.timeout(60):
        await anext(changes)
    assert [] == discovery.service_tasks("web")
    follower.cancel()


def test_corrupt_cache_is_treated_as_empty(tmp_path):
    (tmp_path / "discovery").write_bytes(b"\xff\xff")
    assert {} == make_discovery(tmp_path).services


async def test_stops_following_manager_without_discovery_support(tmp_path):
    server = aio.server()
    address = f"unix:{tmp_path}/manager.sock"
    server.add_insecure_port(address)
    await server.start()
    async with aio.insecure_channel(address) as channel, asyncio.timeout(60):
        await make_discovery(tmp_path).follow(channel)
    await server.stop(None)


async def test_broken_stream_is_reported_once(tmp_path, channel, manager, caplog, monkeypatch):
    caplog.set_level("INFO", "workers.agent.problems")
    monkeypatch.setitem(reconcile._TOLERATED_SECONDS, "agent", 0)
    discovery = make_discovery(tmp_path)
    changes = aiter(discovery.changes())
    await anext(changes)
    for message in (None, None, None, FollowResponse(complete=True)):
        manager.to_send.put_nowait(message)
    with reconcile.reporting_to(Problems().set):
        follower = asyncio.create_task(discovery.follow(channel))
    await anext(changes)
    follower.cancel()
    assert ["WARNING", "INFO"] == [record.levelname for record in caplog.records]
    assert "failed to follow service discovery" in str(vars(caplog.records[0]))


async def test_deleted_service_leaves_no_index_entry(tmp_path):
    discovery = make_discovery(tmp_path)
    await discovery.apply([FollowResponse(tasks=[FoundTask(id="a", service_id="web")])])
    await discovery.apply([FollowResponse(removed=["a", "web"])])
    assert {} == discovery._tasks_by_service


async def test_starting_task_is_cached_but_not_load_balanced(tmp_path):
    tasks = [FoundTask(id=task_id, service_id="web") for task_id in "ab"]
    await make_discovery(tmp_path).apply([FollowResponse(starting_tasks=tasks)])
    discovery = make_discovery(tmp_path)
    assert (["a", "b"], []) == (list(discovery.starting_tasks), discovery.service_tasks("web"))
    await discovery.apply([FollowResponse(tasks=tasks[:1], removed=["b"])])
    assert ({}, tasks[:1]) == (discovery.starting_tasks, discovery.service_tasks("web"))

"""Over real gRPC: what an agent knows of services, and what the next one finds."""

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


class Manager(DiscoveryServicer):
    def __init__(self) -> None:
        self.to_send: asyncio.Queue[FollowResponse | None] = asyncio.Queue()

    async def Follow(self, request, context):  # noqa: N802
        while message := await self.to_send.get():
            yield message


@pytest.fixture
async def channel(tmp_path: Path, manager: Manager):
    server = aio.server()
    add_DiscoveryServicer_to_server(manager, server)
    address = f"unix:{tmp_path}/manager.sock"
    server.add_insecure_port(address)
    await server.start()
    async with aio.insecure_channel(address) as made:
        yield made
    await server.stop(None)


@pytest.fixture
def manager() -> Manager:
    return Manager()


def new(directory: Path) -> Discovery:
    return Discovery(directory / "discovery", SystemClock(), Random(1))


async def test_it_knows_what_the_manager_says_and_the_next_agent_reads_it(
    tmp_path, channel, manager
):
    discovery = new(tmp_path)
    changes = aiter(discovery.changes())
    await anext(changes)
    following = asyncio.create_task(discovery.follow(channel))
    web, tasks = FoundService(id="web"), [FoundTask(id=one, service_id="web") for one in "ab"]
    manager.to_send.put_nowait(FollowResponse(complete=True, services=[web], more=True))
    manager.to_send.put_nowait(FollowResponse(tasks=tasks))
    async with asyncio.timeout(60):
        await anext(changes)
    assert tasks == discovery.service_tasks("web"), (
        "messages that belong together are taken together"
    )

    manager.to_send.put_nowait(FollowResponse(removed=["a"]))
    async with asyncio.timeout(60):
        await anext(changes)
    assert tasks[1:] == discovery.service_tasks("web")
    assert tasks[1:] == new(tmp_path).service_tasks("web")

    manager.to_send.put_nowait(None)  # another manager leads, and says everything anew
    manager.to_send.put_nowait(FollowResponse(complete=True, services=[web]))
    async with asyncio.timeout(60):
        await anext(changes)
    assert [] == discovery.service_tasks("web")
    following.cancel()


def test_a_damaged_file_is_as_good_as_none(tmp_path):
    (tmp_path / "discovery").write_bytes(b"\xff\xff")
    assert {} == new(tmp_path).services


async def test_an_older_manager_tells_nothing_and_is_not_asked_again(tmp_path):
    server = aio.server()
    address = f"unix:{tmp_path}/manager.sock"
    server.add_insecure_port(address)
    await server.start()
    async with aio.insecure_channel(address) as channel, asyncio.timeout(60):
        await new(tmp_path).follow(channel)
    await server.stop(None)


async def test_broken_stream_is_reported_once(tmp_path, channel, manager, caplog):
    caplog.set_level("INFO", "workers.agent.networks.discovery")
    discovery = new(tmp_path)
    changes = aiter(discovery.changes())
    await anext(changes)
    for message in (None, None, None, FollowResponse(complete=True)):
        manager.to_send.put_nowait(message)
    following = asyncio.create_task(discovery.follow(channel))
    await anext(changes)
    following.cancel()
    assert ["WARNING", "INFO"] == [record.levelname for record in caplog.records]
    assert "may be stale" in caplog.messages[0]


async def test_deleted_service_leaves_no_index_entry(tmp_path):
    discovery = new(tmp_path)
    await discovery.apply([FollowResponse(tasks=[FoundTask(id="a", service_id="web")])])
    await discovery.apply([FollowResponse(removed=["a", "web"])])
    assert {} == discovery._of_services

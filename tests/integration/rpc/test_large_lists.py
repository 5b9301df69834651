"""Tests for lists that exceed gRPC's default message size."""

import random
from collections.abc import AsyncIterator
from pathlib import Path

import grpc
import pytest
from grpc import aio

from swarmd import api
from swarmd.api.protos.control_pb2_grpc import ControlStub
from swarmd.common.clock import SystemClock
from swarmd.ctl.client.connection import Control, Settings
from swarmd.ctl.client.resolve import list_all, list_tasks
from swarmd.rpc.authorize import Authorizer
from swarmd.rpc.channel import dial_control
from swarmd.rpc.server import make_server
from swarmd.store import MemoryBackend, Store
from tests.integration.rpc.probe import SERVER_CERTIFICATES, run_server
from tests.support.objects import builders
from tests.unit.manager.control.calls import SingleManager
from workers.manager.control.pages import PagesServicer, paginate
from workers.manager.control.server import ControlServicer

TASKS = 20_000
pytestmark = pytest.mark.timeout(120)


@pytest.fixture
async def control(directory: Path) -> AsyncIterator[Path]:
    """Yield the control socket of a manager with 20,000 tasks."""
    clock = SystemClock()
    async with Store(MemoryBackend(), clock) as store:
        await _fill(store)
        members = SingleManager("m")
        servicer = ControlServicer(store, clock, random.Random(0), members)
        server = make_server(
            [servicer, PagesServicer(servicer)],
            Authorizer(SERVER_CERTIFICATES.identity),
            certificates=SERVER_CERTIFICATES,
            clock=clock,
            rng=random.Random(1),
        )
        server.listen_control(directory / "c.sock")
        async with run_server(server):
            yield directory / "c.sock"


async def _fill(store: Store) -> None:
    small = builders.service("small")
    large = builders.service("large")
    tasks = [builders.task(large, slot=slot) for slot in range(1, TASKS)]
    tasks.append(builders.task(small, slot=1))
    for task in tasks:
        task.spec.container.env.append("SETTING=" + "x" * 200)  # a realistic task size
    await store.update(lambda tx: [tx.services.create(service) for service in (small, large)])
    for start in range(0, TASKS, 200):
        batch = tasks[start : start + 200]
        await store.update(lambda tx, batch=batch: [tx.tasks.create(task) for task in batch])


async def _dial_with_defaults(path: Path) -> aio.Channel:
    """Open a channel with gRPC's default limit of 4 MiB per message."""
    credentials = grpc.ssl_channel_credentials(SERVER_CERTIFICATES.root_pem)
    return aio.secure_channel(
        f"unix:{path}", credentials, [("grpc.ssl_target_name_override", "swarm-manager")]
    )


async def test_default_client_gets_error_with_advice(control: Path) -> None:
    async with await _dial_with_defaults(control) as channel:
        stub = ControlStub(channel)
        with pytest.raises(aio.AioRpcError) as caught:
            await stub.ListTasks(api.ListTasksRequest())
        (small,) = (await stub.ListServices(_request_by_name("small"))).services
        filters = api.ListTasksRequest.Filters(service_ids=[small.id])
        filtered = await stub.ListTasks(api.ListTasksRequest(filters=filters))
    assert grpc.StatusCode.RESOURCE_EXHAUSTED == caught.value.code()
    assert "MiB, but this client accepts 4 MiB: filter by" in caught.value.details()
    assert 1 == len(filtered.tasks)


def _request_by_name(name: str) -> api.ListServicesRequest:
    return api.ListServicesRequest(filters=api.ListServicesRequest.Filters(names=[name]))


async def test_swarmctl_reads_list_in_pages(control: Path) -> None:
    async with await dial_control(control) as channel:
        client = Control(channel, Settings(socket=control))
        tasks = await list_all(client, "task")
        (small,) = [
            service
            for service in await list_all(client, "service")
            if service.spec.annotations.name == "small"
        ]
        small_tasks = await list_tasks(client, service_ids=[small.id])
    assert TASKS == len({task.id for task in tasks})
    assert [small.id] == [task.service_id for task in small_tasks]


async def test_client_can_declare_higher_limit(control: Path) -> None:
    async with await dial_control(control) as channel:
        client = Control(channel, Settings(socket=control))
        assert TASKS == len((await client.api.ListTasks(api.ListTasksRequest())).tasks)


@pytest.mark.parametrize(("max_bytes", "count"), [(1, 5), (10**6, 1)])
def test_pages_are_nonempty_and_cover_list(max_bytes: int, count: int) -> None:
    response = api.ListTasksResponse(tasks=[api.Task(id=str(number)) for number in range(5)])
    pages = list(paginate(response, max_bytes))
    assert count == len(pages)
    assert list(response.tasks) == [task for page in pages for task in page.tasks]


def test_empty_list_has_one_empty_page() -> None:
    assert [api.ListTasksResponse()] == list(paginate(api.ListTasksResponse()))

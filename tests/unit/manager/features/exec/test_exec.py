"""The leader's checks and records for exec, and the lifetime of one-off tasks."""

import asyncio
from contextlib import aclosing
from random import Random

import pytest

from swarmd import api
from swarmd.api.protos.exec_pb2 import ExecRequest, RunOneOffRequest
from swarmd.api.protos.node_calls_pb2 import CallFrame
from swarmd.errors import NotFoundError
from swarmd.rpc.forward import decode_caller, encode_caller
from swarmd.rules.lifecycle import one_off
from swarmd.security.identity import MANAGER, Caller
from swarmd.store import Deleted, MemoryBackend, Select, Store
from tests.fakes.clock import FakeClock
from tests.support.objects import builders
from workers.manager.features.exec import access
from workers.manager.features.exec.one_off_tasks import OneOffTasks

CALLER = Caller("m1", MANAGER, "c1", "", local=True, user="alice")


@pytest.fixture
async def store():
    async with Store(MemoryBackend(), FakeClock()) as store:
        yield store


@pytest.fixture
async def service(store):
    return await store.update(lambda tx: tx.services.create(builders.service(name="web")))


async def admit(store: Store, node_id: str, **fields) -> None:
    request = ExecRequest(**fields).SerializeToString()
    await access.admit(store, CallFrame.Open(node_id=node_id, request=request), CALLER)


async def test_record_starts_with_the_verified_caller(store, service):
    task = await store.update(
        lambda tx: tx.tasks.create(builders.task(service=service, node_id="n1"))
    )
    await admit(store, "n1", task_id=task.id, upload_path="/a b", on_behalf_of="bob\x1b[2K")
    (record,) = store.view().commands.find()
    assert ("copy", service.id) == (record.what, record.service_id)
    assert r"by alice on m1 for bob\x1b[2K: to '/a b'" == record.why

    with pytest.raises(NotFoundError):
        await admit(store, "another-node", task_id=task.id, command=["id"])


def test_follower_forwards_the_user():
    assert "alice" == decode_caller(encode_caller(CALLER)).user


async def test_new_leader_deletes_only_unused_one_off_tasks(store, service):
    leftover = one_off.build(service)
    leftover.id = "leftover"
    await store.update(lambda tx: tx.tasks.create(leftover))
    replica = await store.update(lambda tx: tx.tasks.create(builders.task(service=service)))
    tasks = OneOffTasks(store, FakeClock(), Random(1))

    async with store.watch(Select(api.Task, {Deleted})) as deletions:
        async with aclosing(tasks.RunOneOff(RunOneOffRequest(service_id=service.id), None)) as call:
            in_use = (await anext(call)).task
            running = asyncio.create_task(tasks.run())
            await anext(aiter(deletions))
            assert {replica.id, in_use.id} == {task.id for task in store.view().tasks.find()}
        await anext(aiter(deletions))
    running.cancel()
    assert [replica.id] == [task.id for task in store.view().tasks.find()]

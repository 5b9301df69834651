"""What a node has lost by its removal or demotion: open calls end at once, and say why."""

import asyncio
import tempfile
from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any

import grpc
import pytest
from grpc import aio

from swarmd import api
from swarmd.api.protos.backup_pb2 import TakeBackupRequest
from swarmd.api.protos.backup_pb2_grpc import BackupStub
from swarmd.api.protos.ca_pb2_grpc import CAStub
from swarmd.api.protos.control_pb2_grpc import ControlStub
from swarmd.api.protos.dispatcher_pb2_grpc import DispatcherStub
from swarmd.api.protos.logbroker_pb2_grpc import LogBrokerStub, LogsStub
from swarmd.api.protos.watch_pb2_grpc import WatchStub
from swarmd.security.certificates import new_request, parse_chain, parse_identity
from swarmd.security.identity import MANAGER, WORKER
from tests.fakes.in_process_manager import CLOCK, RNG, InProcessManager, in_process_manager
from workers.agent.certificates.enrollment import Request, issue, wait_issued


@pytest.fixture
async def manager() -> AsyncIterator[InProcessManager]:
    with tempfile.TemporaryDirectory(prefix="swd") as name:
        async with in_process_manager(Path(name)) as manager:
            yield manager


class Removable:
    """A worker that was promoted: it has a certificate from before, and a manager's."""

    def __init__(
        self, manager: InProcessManager, worker: aio.Channel, boss: aio.Channel, node_id: str
    ):
        self.manager, self.worker, self.boss, self.node_id = manager, worker, boss, node_id

    async def register(self) -> tuple[Any, str]:
        description = api.NodeDescription(hostname="w")
        session = DispatcherStub(self.worker).Session(api.SessionRequest(description=description))
        return session, (await session.read()).session_id

    async def become(self, role: api.NodeRole.ValueType) -> None:
        await self.manager.set_role(self.node_id, role)

    async def node(self) -> api.Node:
        return (await self.manager.call("GetNode", api.GetNodeRequest(node_id=self.node_id))).node

    async def remove(self) -> None:
        await self.manager.call(
            "RemoveNode", api.RemoveNodeRequest(node_id=self.node_id, force=True)
        )


@pytest.fixture
async def node(manager) -> AsyncIterator[Removable]:
    worker = await manager.join()
    node_id = worker.identity.node_id
    boss = manager.certify(node_id, MANAGER)
    async with manager.dial(worker) as one, manager.dial(boss) as other:
        node = Removable(manager, one, other, node_id)
        await node.become(api.NodeRole.MANAGER)
        yield node


async def session(node: Removable) -> Any:
    return (await node.register())[0]


async def assignments(node: Removable) -> Any:
    _, session_id = await node.register()
    call = DispatcherStub(node.worker).Assignments(api.AssignmentsRequest(session_id=session_id))
    await call.read()
    return call


async def tasks(node: Removable) -> Any:
    _, session_id = await node.register()
    call = DispatcherStub(node.worker).Tasks(api.TasksRequest(session_id=session_id))
    await call.read()
    return call


async def logs(node: Removable) -> tuple[Any, Any, str]:
    """A subscriber, a listener that heard of it, and the subscription's id."""
    request = api.SubscribeLogsRequest(selector=api.LogSelector(node_ids=[node.node_id]))
    request.options.follow = True
    listening = LogBrokerStub(node.worker).ListenSubscriptions(api.ListenSubscriptionsRequest())
    subscribing = LogsStub(node.boss).SubscribeLogs(request)
    return subscribing, listening, (await listening.read()).id


async def listening_for_subscriptions(node: Removable) -> Any:
    return (await logs(node))[1]


async def subscribing_to_logs(node: Removable) -> Any:
    return (await logs(node))[0]


async def publishing_logs(node: Removable) -> Any:
    subscribing, _, subscription_id = await logs(node)
    call = LogBrokerStub(node.worker).PublishLogs()
    context = api.LogContext(node_id=node.node_id)
    line = api.LogMessage(context=context, data=b"line")
    await call.write(api.PublishLogsMessage(subscription_id=subscription_id, messages=[line]))
    await subscribing.read()
    return call


async def watching(node: Removable) -> Any:
    entry = api.WatchRequest.WatchEntry(
        kind="network", action=api.WatchActionKind.WATCH_ACTION_CREATE
    )
    call = WatchStub(node.boss).Watch(api.WatchRequest(entries=[entry]))
    await call.read()
    return call


@pytest.mark.parametrize(
    "open_call",
    [
        session,
        assignments,
        tasks,
        listening_for_subscriptions,
        publishing_logs,
        subscribing_to_logs,
        watching,
    ],
    ids=lambda function: function.__name__,
)
async def test_what_a_removed_node_has_open_ends_at_once_with_the_reason(node, open_call):
    call = await open_call(node)
    assert not call.done()
    await node.remove()
    async with asyncio.timeout(60):
        code, details = await call.code(), await call.details()
    assert grpc.StatusCode.PERMISSION_DENIED == code
    assert f"node {node.node_id} was removed from the cluster" in details


async def is_refused(call: Any) -> str:
    async with asyncio.timeout(60):
        assert grpc.StatusCode.PERMISSION_DENIED == await call.code()
        return str(await call.details())


@pytest.mark.parametrize("open_call", [subscribing_to_logs, watching])
async def test_what_only_managers_may_have_open_ends_with_the_demotion(node, open_call):
    call = await open_call(node)
    await node.become(api.NodeRole.WORKER)
    assert f"node {node.node_id} is swarm-worker now" in await is_refused(call)


async def test_a_copy_of_a_demoted_managers_certificate_opens_nothing_of_a_managers(node):
    calls = (
        lambda: ControlStub(node.boss).ListClusters(api.ListClustersRequest()),
        lambda: CAStub(node.boss).GetUnlockKey(api.GetUnlockKeyRequest()),
        lambda: BackupStub(node.boss).Take(TakeBackupRequest()),
        lambda: WatchStub(node.boss).Watch(api.WatchRequest()),
    )
    assert await calls[0]()
    await node.become(api.NodeRole.WORKER)
    for call in calls:
        assert "is swarm-worker now" in await is_refused(call())


async def test_a_demoted_nodes_tasks_do_not_notice(node):
    """Its agent goes on by the certificate that it has, until it gets a worker's with it."""
    description = api.NodeDescription(hostname="w")
    session = DispatcherStub(node.boss).Session(api.SessionRequest(description=description))
    session_id = (await session.read()).session_id
    await node.become(api.NodeRole.WORKER)
    await DispatcherStub(node.boss).Heartbeat(api.HeartbeatRequest(session_id=session_id))
    assert not session.done()
    csr, _ = new_request()
    assert node.node_id == await issue(node.boss, Request(csr, b""))
    chain = await wait_issued(node.boss, node.node_id, csr, CLOCK, RNG)
    assert WORKER == parse_identity(parse_chain(chain)[0]).role


async def test_a_certificate_of_a_node_that_never_was_opens_nothing(manager):
    async with manager.dial(manager.certify("never-there", MANAGER)) as channel:
        listing = ControlStub(channel).ListClusters(api.ListClustersRequest())
        assert "has no node never-there" in await is_refused(listing)

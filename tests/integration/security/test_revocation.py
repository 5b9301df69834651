"""Removing or demoting a node immediately closes the calls that it may no longer make."""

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


class PromotedNode:
    """A promoted node, connected with both its old worker and its new manager certificate."""

    def __init__(
        self,
        manager: InProcessManager,
        as_worker: aio.Channel,
        as_manager: aio.Channel,
        node_id: str,
    ):
        self.manager, self.as_worker, self.as_manager, self.node_id = (
            manager,
            as_worker,
            as_manager,
            node_id,
        )

    async def register(self) -> tuple[Any, str]:
        description = api.NodeDescription(hostname="w")
        session = DispatcherStub(self.as_worker).Session(
            api.SessionRequest(description=description)
        )
        return session, (await session.read()).session_id

    async def set_role(self, role: api.NodeRole.ValueType) -> None:
        await self.manager.set_role(self.node_id, role)

    async def node(self) -> api.Node:
        return (await self.manager.call("GetNode", api.GetNodeRequest(node_id=self.node_id))).node

    async def remove(self) -> None:
        await self.manager.call(
            "RemoveNode", api.RemoveNodeRequest(node_id=self.node_id, force=True)
        )


@pytest.fixture
async def node(manager) -> AsyncIterator[PromotedNode]:
    worker_certificates = await manager.join()
    node_id = worker_certificates.identity.node_id
    manager_certificates = manager.issue_certificates(node_id, MANAGER)
    async with (
        manager.dial(worker_certificates) as worker_channel,
        manager.dial(manager_certificates) as manager_channel,
    ):
        node = PromotedNode(manager, worker_channel, manager_channel, node_id)
        await node.set_role(api.NodeRole.MANAGER)
        yield node


async def session(node: PromotedNode) -> Any:
    return (await node.register())[0]


async def assignments(node: PromotedNode) -> Any:
    _, session_id = await node.register()
    call = DispatcherStub(node.as_worker).Assignments(api.AssignmentsRequest(session_id=session_id))
    await call.read()
    return call


async def tasks(node: PromotedNode) -> Any:
    _, session_id = await node.register()
    call = DispatcherStub(node.as_worker).Tasks(api.TasksRequest(session_id=session_id))
    await call.read()
    return call


async def logs(node: PromotedNode) -> tuple[Any, Any, str]:
    """Open a log subscription and return the subscriber, the listener and its ID."""
    request = api.SubscribeLogsRequest(selector=api.LogSelector(node_ids=[node.node_id]))
    request.options.follow = True
    listener = LogBrokerStub(node.as_worker).ListenSubscriptions(api.ListenSubscriptionsRequest())
    subscriber = LogsStub(node.as_manager).SubscribeLogs(request)
    return subscriber, listener, (await listener.read()).id


async def listen_subscriptions(node: PromotedNode) -> Any:
    return (await logs(node))[1]


async def subscribe_logs(node: PromotedNode) -> Any:
    return (await logs(node))[0]


async def publish_logs(node: PromotedNode) -> Any:
    subscriber, _, subscription_id = await logs(node)
    call = LogBrokerStub(node.as_worker).PublishLogs()
    context = api.LogContext(node_id=node.node_id)
    line = api.LogMessage(context=context, data=b"line")
    await call.write(api.PublishLogsMessage(subscription_id=subscription_id, messages=[line]))
    await subscriber.read()
    return call


async def watch(node: PromotedNode) -> Any:
    entry = api.WatchRequest.WatchEntry(
        kind="network", action=api.WatchActionKind.WATCH_ACTION_CREATE
    )
    call = WatchStub(node.as_manager).Watch(api.WatchRequest(entries=[entry]))
    await call.read()
    return call


@pytest.mark.parametrize(
    "open_call",
    [
        session,
        assignments,
        tasks,
        listen_subscriptions,
        publish_logs,
        subscribe_logs,
        watch,
    ],
    ids=lambda function: function.__name__,
)
async def test_removal_closes_open_streams(node, open_call):
    call = await open_call(node)
    assert not call.done()
    await node.remove()
    async with asyncio.timeout(60):
        code, details = await call.code(), await call.details()
    assert grpc.StatusCode.PERMISSION_DENIED == code
    assert f"node {node.node_id} was removed from the cluster" in details


async def denial_message(call: Any) -> str:
    async with asyncio.timeout(60):
        assert grpc.StatusCode.PERMISSION_DENIED == await call.code()
        return str(await call.details())


@pytest.mark.parametrize("open_call", [subscribe_logs, watch])
async def test_demotion_closes_manager_only_streams(node, open_call):
    call = await open_call(node)
    await node.set_role(api.NodeRole.WORKER)
    assert f"node {node.node_id} is swarm-worker now" in await denial_message(call)


async def test_demoted_certificate_cannot_call_manager_apis(node):
    calls = (
        lambda: ControlStub(node.as_manager).ListClusters(api.ListClustersRequest()),
        lambda: CAStub(node.as_manager).GetUnlockKey(api.GetUnlockKeyRequest()),
        lambda: BackupStub(node.as_manager).Take(TakeBackupRequest()),
        lambda: WatchStub(node.as_manager).Watch(api.WatchRequest()),
    )
    assert await calls[0]()
    await node.set_role(api.NodeRole.WORKER)
    for call in calls:
        assert "is swarm-worker now" in await denial_message(call())


async def test_demotion_keeps_agent_session(node):
    """The agent keeps using its manager certificate until it has obtained a worker certificate."""
    description = api.NodeDescription(hostname="w")
    session = DispatcherStub(node.as_manager).Session(api.SessionRequest(description=description))
    session_id = (await session.read()).session_id
    await node.set_role(api.NodeRole.WORKER)
    await DispatcherStub(node.as_manager).Heartbeat(api.HeartbeatRequest(session_id=session_id))
    assert not session.done()
    csr, _ = new_request()
    assert node.node_id == await issue(node.as_manager, Request(csr, b""))
    chain = await wait_issued(node.as_manager, node.node_id, csr, CLOCK, RNG)
    assert WORKER == parse_identity(parse_chain(chain)[0]).role


async def test_certificate_of_unknown_node_is_rejected(manager):
    async with manager.dial(manager.issue_certificates("never-there", MANAGER)) as channel:
        listing = ControlStub(channel).ListClusters(api.ListClustersRequest())
        assert "has no node never-there" in await denial_message(listing)

"""Malformed messages, oversized messages and slow readers affect only their own call."""

import asyncio
import tempfile
from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any

import grpc
import pytest
from grpc import aio

from swarmd import api
from swarmd.api.protos.dispatcher_pb2_grpc import DispatcherStub
from swarmd.api.protos.watch_pb2_grpc import WatchStub
from swarmd.common.clock import SystemClock
from swarmd.errors import FailedPreconditionError
from swarmd.rpc.channel import dial_control
from swarmd.rpc.limits import MAX_MESSAGE_BYTES
from swarmd.security.certificates import NodeCertificates
from swarmd.security.identity import MANAGER
from tests.fakes.in_process_manager import InProcessManager, in_process_manager
from workers.agent.session.session import Session

NOT_UTF8 = b"\xff\xfe"
SERVICE = "/docker.swarmkit.v1."


@pytest.fixture
async def manager() -> AsyncIterator[InProcessManager]:
    with tempfile.TemporaryDirectory(prefix="swd") as name:
        async with in_process_manager(Path(name)) as manager:
            yield manager


@pytest.fixture
async def manager_channel(manager: InProcessManager) -> AsyncIterator[aio.Channel]:
    """Provide a channel authenticated as a second manager."""
    async with manager.dial(await add_manager(manager)) as channel:
        yield channel


async def add_manager(manager: InProcessManager) -> NodeCertificates:
    """Join and promote a node, and return its manager certificates."""
    node_id = (await manager.join()).identity.node_id
    await manager.set_role(node_id, api.NodeRole.MANAGER)
    return manager.issue_certificates(node_id, MANAGER)


def corrupt(message: Any, text: str) -> bytes:
    """Serialize the message and replace `text` with invalid UTF-8."""
    assert len(text) == len(NOT_UTF8)
    return message.SerializeToString().replace(text.encode(), NOT_UTF8)


async def assert_still_serving(manager: InProcessManager, channel: aio.Channel) -> None:
    """Check that this connection and the control socket still work."""
    request = api.SessionRequest(description=api.NodeDescription(hostname="h"))
    session = DispatcherStub(channel).Session(request)
    assert (await session.read()).session_id
    session.cancel()
    assert 1 == len((await manager.call("ListClusters", api.ListClustersRequest())).clusters)


async def error_code(call: Any) -> grpc.StatusCode:
    with pytest.raises(aio.AioRpcError) as caught:
        async with asyncio.timeout(60):
            await call
    return caught.value.code()


UNARY = {
    "Control/GetNode": api.GetNodeRequest(node_id="??"),
    "NodeCA/NodeCertificateStatus": api.NodeCertificateStatusRequest(node_id="??"),
    "NodeCA/IssueNodeCertificate": api.IssueNodeCertificateRequest(token="??"),
    "Dispatcher/Heartbeat": api.HeartbeatRequest(session_id="??"),
    "Dispatcher/UpdateTaskStatus": api.UpdateTaskStatusRequest(session_id="??"),
}


@pytest.mark.parametrize("method", UNARY)
async def test_invalid_utf8_fails_unary_call(manager, manager_channel, method):
    call = manager_channel.unary_unary(SERVICE + method)
    assert grpc.StatusCode.INTERNAL == await error_code(call(corrupt(UNARY[method], "??")))
    await assert_still_serving(manager, manager_channel)


STREAMS = {
    "Dispatcher/Session": api.SessionRequest(session_id="??"),
    "Dispatcher/Assignments": api.AssignmentsRequest(session_id="??"),
    "Logs/SubscribeLogs": api.SubscribeLogsRequest(selector={"node_ids": ["??"]}),
    "Watch/Watch": api.WatchRequest(entries=[{"kind": "??"}]),
}


@pytest.mark.parametrize("method", STREAMS)
async def test_invalid_utf8_fails_server_stream(manager, manager_channel, method):
    call = manager_channel.unary_stream(SERVICE + method)(corrupt(STREAMS[method], "??"))
    assert grpc.StatusCode.INTERNAL == await error_code(call.read())
    await assert_still_serving(manager, manager_channel)


async def test_malformed_message_fails_client_stream(manager, manager_channel):
    good = api.PublishLogsMessage(subscription_id="??")
    for bad in (corrupt(good, "??"), b"\xff" * 10):
        call = manager_channel.stream_unary(SERVICE + "LogBroker/PublishLogs")()
        await call.write(bad)
        assert grpc.StatusCode.INTERNAL == await error_code(call)
    await assert_still_serving(manager, manager_channel)


async def test_oversized_message_fails_client_stream(manager, manager_channel):
    call = manager_channel.stream_unary(SERVICE + "LogBroker/PublishLogs")()
    await call.write(b"\0" * (MAX_MESSAGE_BYTES + 1))
    assert grpc.StatusCode.RESOURCE_EXHAUSTED == await error_code(call)
    await assert_still_serving(manager, manager_channel)


async def flood(manager: InProcessManager, mebibytes: int) -> None:
    """Create large configs to generate watch events."""
    for number in range(mebibytes * 2):
        spec = api.ConfigSpec(annotations=api.Annotations(name=f"c{number}"), data=b"x" * 500_000)
        await manager.call("CreateConfig", api.CreateConfigRequest(spec=spec))


async def test_stalled_watcher_blocks_no_others_and_is_closed_on_demotion(manager):
    kind = api.WatchRequest.WatchEntry(
        kind="config", action=api.WatchActionKind.WATCH_ACTION_CREATE
    )
    watcher = await add_manager(manager)
    async with manager.dial(watcher) as channel:
        call = WatchStub(channel).Watch(api.WatchRequest(entries=[kind]))
        await call.read()
        await flood(manager, 10)
        async with await dial_control(manager.config.listen_control_api) as another:
            request = api.WatchRequest(entries=[kind])
            assert (await WatchStub(another).Watch(request).read()) is not None
        await manager.set_role(watcher.identity.node_id, api.NodeRole.WORKER)
        async with asyncio.timeout(60):
            count, code = await drain(call)
    assert grpc.StatusCode.PERMISSION_DENIED == code
    assert count < 20  # only messages in flight, not the entire backlog


async def drain(call: Any) -> tuple[int, grpc.StatusCode]:
    """Read a stream to the end and return the message count and status code."""
    count = 0
    try:
        while await call.read() is not aio.EOF:
            count += 1
    except aio.AioRpcError as error:
        return count, error.code()
    return count, await call.code()


async def test_invalid_utf8_from_manager_fails_only_the_session():
    bad = corrupt(api.SessionMessage(session_id="??"), "??")

    async def session(request: Any, context: Any) -> None:
        await context.write(bad)

    handler = grpc.unary_stream_rpc_method_handler(session)
    server = aio.server()
    handlers = {"Session": handler}
    service = grpc.method_handlers_generic_handler("docker.swarmkit.v1.Dispatcher", handlers)
    server.add_generic_rpc_handlers((service,))
    port = server.add_insecure_port("127.0.0.1:0")
    await server.start()
    try:
        async with aio.insecure_channel(f"127.0.0.1:{port}") as channel:
            with pytest.raises(FailedPreconditionError, match="invalid UTF-8"):
                await Session(channel, SystemClock()).register(api.NodeDescription(), "")
    finally:
        await server.stop(None)

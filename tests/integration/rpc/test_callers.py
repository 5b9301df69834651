"""Tests for authorization and call handling over real TLS connections."""

import asyncio
import time

import grpc
import pytest
from grpc import aio

from swarmd import api
from swarmd.api.protos.ca_pb2_grpc import CAStub
from swarmd.api.protos.control_pb2_grpc import ControlStub
from swarmd.api.protos.watch_pb2_grpc import WatchStub
from swarmd.errors import (
    NotFoundError,
    UnauthenticatedError,
    UnavailableError,
)
from swarmd.rpc.authorize import get_rule
from swarmd.rpc.channel import dial_control, dial_manager, fetch_root
from swarmd.rpc.errors import from_rpc_error
from swarmd.rpc.handlers import method_path
from swarmd.rpc.limits import MAX_MESSAGE_BYTES, NO_RECEIVE_LIMIT
from swarmd.security.identity import MANAGER, WORKER, Caller
from swarmd.security.root_ca import MIN_EXPIRY_SECONDS, RootCA, digest
from tests.integration.rpc.probe import (
    CALLERS,
    NOW,
    REFUSED_IN_HANDSHAKE,
    ROOT,
    SERVER_CERTIFICATES,
    all_methods,
    call_status,
    dial_anonymous,
    get_root,
    run_server,
)
from tests.integration.rpc.raw_client import connect, prefix
from tests.unit.security.builders import CLUSTER, make_certificates


@pytest.mark.parametrize("caller", ["anonymous", *CALLERS])
async def test_every_method_enforces_its_authorization_rule(remote, caller):
    denied = grpc.StatusCode.PERMISSION_DENIED
    roles = {"manager": MANAGER, "worker": WORKER}
    connection = (
        dial_anonymous(remote) if caller == "anonymous" else dial_manager(remote, CALLERS[caller])
    )
    mismatches = []
    async with connection as channel:
        for method in all_methods():
            rule, code = get_rule(method), await call_status(channel, method)
            allowed = rule.insecure or roles.get(caller) in rule.roles
            if caller in REFUSED_IN_HANDSHAKE:
                as_expected = code == grpc.StatusCode.UNAVAILABLE
            else:
                as_expected = (code != denied) == allowed and code != grpc.StatusCode.UNAVAILABLE
            if not as_expected:
                mismatches.append((method_path(method), code))
    assert [] == mismatches


async def test_control_socket_allows_every_method(server, control, probe):
    async with await dial_control(control) as channel:
        codes = {method.full_name: await call_status(channel, method) for method in all_methods()}
        await get_root(channel)
    implemented = {
        name.rpartition(".")[2]: code
        for name, code in codes.items()
        if code != grpc.StatusCode.UNIMPLEMENTED
    }
    assert {
        "GetRootCACertificate": grpc.StatusCode.OK,
        "ListNodes": grpc.StatusCode.OK,
        "GetNode": grpc.StatusCode.NOT_FOUND,
        "Watch": grpc.StatusCode.NOT_FOUND,
        "GetConfig": grpc.StatusCode.INTERNAL,  # The probe's handlers raise ValueError.
        "GetUnlockKey": grpc.StatusCode.INTERNAL,
    } == implemented
    assert (
        Caller(SERVER_CERTIFICATES.identity.node_id, MANAGER, CLUSTER, "", local=True)
        == probe.callers[-1]
    )


async def test_caller_has_certificate_identity_and_address(remote, probe):
    async with dial_manager(remote, CALLERS["worker"]) as channel:
        await get_root(channel)
    (caller,) = probe.callers
    assert ("w", WORKER, CLUSTER, False) == (
        caller.node_id,
        caller.role,
        caller.cluster_id,
        caller.local,
    )
    assert "127.0.0.1" == caller.remote_addr.partition(":")[0]


async def test_unimplemented_method_is_named_in_error(server, control):
    async with await dial_control(control) as channel:
        with pytest.raises(aio.AioRpcError) as caught:
            await ControlStub(channel).GetTask(api.GetTaskRequest(task_id="x"))
    assert grpc.StatusCode.UNIMPLEMENTED == caught.value.code()
    assert "docker.swarmkit.v1.Control/GetTask is not implemented" in caught.value.details()


async def test_unknown_method_is_named_in_error(server, control):
    async with await dial_control(control) as channel:
        with pytest.raises(aio.AioRpcError) as caught:
            await channel.unary_unary("/a.B/C")(b"")
    assert grpc.StatusCode.UNIMPLEMENTED == caught.value.code()
    assert "a.B/C" in caught.value.details()


async def test_error_keeps_its_class_and_message(server, control):
    async with await dial_control(control) as channel:
        with pytest.raises(aio.AioRpcError) as caught:
            await ControlStub(channel).GetNode(api.GetNodeRequest(node_id="x"))
    error = from_rpc_error(caught.value)
    assert (NotFoundError, "node x not found") == (type(error), str(error))


async def test_unexpected_exception_returns_internal(server, control):
    async with await dial_control(control) as channel:
        with pytest.raises(aio.AioRpcError) as caught:
            await CAStub(channel).GetUnlockKey(api.GetUnlockKeyRequest())
    assert grpc.StatusCode.INTERNAL == caught.value.code()


async def test_stream_delivers_messages_before_error(server, control):
    async with await dial_control(control) as channel:
        call = WatchStub(channel).Watch(api.WatchRequest())
        assert 1 == (await call.read()).version.index
        with pytest.raises(aio.AioRpcError) as caught:
            await call.read()
    assert grpc.StatusCode.NOT_FOUND == caught.value.code()


async def test_large_response_is_sent_if_client_accepts_it(remote):
    size = 50 << 20
    async with dial_manager(remote, CALLERS["manager"]) as channel:
        request = api.GetConfigRequest(config_id=str(size))
        response = await ControlStub(channel).GetConfig(request, metadata=(NO_RECEIVE_LIMIT,))
    assert size == len(response.config.spec.data)


@pytest.mark.parametrize(
    ("size", "code"),
    [
        (MAX_MESSAGE_BYTES - 100, grpc.StatusCode.UNIMPLEMENTED),
        (MAX_MESSAGE_BYTES + 100, grpc.StatusCode.RESOURCE_EXHAUSTED),
    ],
)
async def test_request_limit_is_four_mebibytes(remote, size, code):
    request = api.CreateConfigRequest(spec=api.ConfigSpec(data=b"z" * size))
    async with dial_manager(remote, CALLERS["manager"]) as channel:
        with pytest.raises(aio.AioRpcError) as caught:
            await ControlStub(channel).CreateConfig(request)
    assert code == caught.value.code()


async def test_certificates_are_replaced_without_closing_connections(server, remote):
    new_root = RootCA.create(NOW)
    async with dial_manager(remote, CALLERS["worker"]) as old:
        await get_root(old)
        server.set_certificates(make_certificates(new_root, NOW))
        await get_root(old)  # the existing connection stays open
    async with dial_manager(
        remote, make_certificates(new_root, NOW, node_id="n2", role=WORKER)
    ) as new:
        assert 100 == len(await get_root(new))


async def test_shutdown_cancels_calls_after_grace_period(server_factory, control, probe):
    server = server_factory()
    server.listen_control(control)
    async with run_server(server) as task:
        channel = await dial_control(control)
        call = ControlStub(channel).ListNodes(
            api.ListNodesRequest(filters=api.ListNodesRequest.Filters(names=["wait"]))
        )
        await probe.call_started.wait()
        task.cancel()
        await asyncio.gather(task, return_exceptions=True)
        with pytest.raises(aio.AioRpcError, match="the manager stopped"):
            await call
        await channel.close()
    assert not control.exists()


async def test_shutdown_sends_goaway_only_after_a_first_call(server_factory, control):
    server = server_factory()
    server.listen_control(control)
    async with run_server(server) as task, connect(control) as used, connect(control) as unused:
        await used.status(used.call("Control/ListNodes", prefix(0), end=True))
        await unused.sync()
        task.cancel()
        for client in (used, unused):
            await client.wait(lambda client=client: client.closed)
    assert ("", None) == (used.goaway, unused.goaway)


async def test_shutdown_releases_port_and_socket(server_factory, control):
    port = 0
    for _ in range(2):
        server = server_factory()
        server.listen_control(control)
        port = server.listen_remote(f"127.0.0.1:{port}")
        async with run_server(server), await dial_control(control) as channel:
            await get_root(channel)


async def test_remote_port_requires_tls(remote, probe):
    async with aio.insecure_channel(remote) as channel:
        with pytest.raises(aio.AioRpcError) as caught:
            await get_root(channel)
    assert (grpc.StatusCode.UNAVAILABLE, []) == (caught.value.code(), probe.callers)


async def test_fetch_root_accepts_matching_digest(remote, probe):
    assert b"x" * 100 == await fetch_root(remote, digest(b"x" * 100))


async def test_fetch_root_rejects_other_digest(remote):
    with pytest.raises(UnauthenticatedError, match="does not match the join token"):
        await fetch_root(remote, ROOT.digest)


@pytest.mark.parametrize("address", ["127.0.0.1:1", "nonsense", "127.0.0.1:x"])
async def test_fetch_root_reports_unreachable_manager(address):
    with pytest.raises(UnavailableError, match=f"cannot connect to a manager at {address}"):
        await fetch_root(address, ROOT.digest)


async def test_connection_closes_when_certificate_expires(remote, probe):
    """The connection must also stay open until then."""
    short_lived = make_certificates(
        ROOT, time.time() + 3 - MIN_EXPIRY_SECONDS, lifetime=MIN_EXPIRY_SECONDS
    )
    async with dial_manager(remote, short_lived) as channel:
        await get_root(channel)
        call = ControlStub(channel).ListNodes(
            api.ListNodesRequest(filters=api.ListNodesRequest.Filters(names=["wait"]))
        )
        with pytest.raises(aio.AioRpcError) as caught:
            await asyncio.wait_for(call, 20)
    assert grpc.StatusCode.UNAVAILABLE == caught.value.code()
    assert short_lived.not_after.timestamp() <= time.time()

"""A client over its budget is rejected, while heartbeats and other clients are served."""

import asyncio
import contextlib
from dataclasses import replace
from random import Random

import pytest
from grpc import aio

from swarmd import api
from swarmd.api.protos.dispatcher_pb2_grpc import DispatcherServicer, DispatcherStub
from swarmd.api.protos.logbroker_pb2_grpc import LogBrokerServicer, LogBrokerStub
from swarmd.common.clock import SystemClock
from swarmd.errors import Status
from swarmd.rpc import acceptor, calls
from swarmd.rpc.authorize import Authorizer, NodeStatus
from swarmd.rpc.budgets import BUDGETS, Accounts, Amounts
from swarmd.rpc.channel import dial_manager
from swarmd.rpc.errors import from_rpc_error
from swarmd.rpc.forward import encode_caller
from swarmd.rpc.http2 import frames
from swarmd.rpc.json_calls import JsonConnection
from swarmd.rpc.server import make_server
from swarmd.security.identity import WORKER, Caller, Peer, UnixAccount
from tests.integration.rpc.probe import CALLERS, NOW, ROOT, SERVER_CERTIFICATES, run_server
from tests.integration.rpc.raw_client import connect, encode, prefix
from tests.unit.security.builders import make_certificates

HEARTBEAT, SESSION, PUBLISH = "Dispatcher/Heartbeat", "Dispatcher/Session", "LogBroker/PublishLogs"
NODE, FOLLOWER = CALLERS["worker"], CALLERS["manager"]
OTHER_NODE = make_certificates(ROOT, NOW, node_id="other", role=WORKER)
LARGE = prefix(4_000_000)
OK = (Status.OK, "")


class Service(DispatcherServicer, LogBrokerServicer):
    async def Heartbeat(self, request, context):  # noqa: N802
        return api.HeartbeatResponse()

    async def Session(self, request, context):  # noqa: N802
        """Send one message of the requested size and stay open."""
        yield api.SessionMessage(session_id="x" * int(request.session_id or 0))
        await asyncio.Event().wait()

    async def PublishLogs(self, requests, context):  # noqa: N802
        async for request in requests:
            if request.subscription_id == "stall":
                await asyncio.Event().wait()
        return api.PublishLogsResponse()


@pytest.fixture
def roles():
    return {}


@pytest.fixture
def server_factory(roles):
    def server_factory(**options):
        authorizer = Authorizer(
            SERVER_CERTIFICATES.identity, lambda node: roles.get(node, NodeStatus.UNCHECKED)
        )
        options |= {
            "certificates": SERVER_CERTIFICATES,
            "clock": SystemClock(),
            "rng": Random(0),
        }
        return make_server([Service()], authorizer, **options)

    return server_factory


@pytest.fixture
def fast_sweeps(monkeypatch):
    monkeypatch.setattr(acceptor, "_SWEEP_SECONDS", 0.01)


@pytest.fixture
async def client(remote):
    async with connect(remote, NODE) as client:
        yield client


async def heartbeat(client, size=0, headers=()):
    body = encode(api.HeartbeatRequest(session_id="x" * size))
    return await client.status(client.call(HEARTBEAT, body, headers, end=True))


async def start_calls(client, count, *args, **options):
    """Start `count` calls and return those that stay open. The others must be rejected."""
    started = [client.call(*args, **options) for _ in range(count)]
    await client.sync()
    assert {client.headers[call].get("grpc-status") for call in started} <= {None, "8"}
    return [call for call in started if "grpc-status" not in client.headers[call]]


def on_behalf_of(node_id):
    return encode_caller(
        Caller(node_id, WORKER, SERVER_CERTIFICATES.identity.cluster_id, "127.0.0.1:1", local=False)
    )


async def test_byte_budget_spans_connections_and_is_refunded(remote, client):
    open_calls = await start_calls(client, 150, HEARTBEAT, LARGE)
    assert 8 == len(open_calls)
    assert OK == await heartbeat(client)
    async with connect(remote, NODE) as second, connect(remote, OTHER_NODE) as other:
        _, message = await second.status(second.call(HEARTBEAT, LARGE))
        assert "limit of 32 MiB of buffered messages reached for node w" in message
        assert 8 == len(await start_calls(other, 9, HEARTBEAT, LARGE))
        client.write(b"".join(frames.reset(call, frames.CANCEL) for call in open_calls))
        await client.sync()
        assert 8 == len(await start_calls(second, 9, HEARTBEAT, LARGE))


@pytest.mark.parametrize(
    ("total", "body", "count"),
    [(Amounts(1, 1_000, 8_000_000), LARGE, 2), (Amounts(1, 20, 1 << 30), b"", 20)],
)
async def test_exhausted_total_leaves_each_node_a_reserve(remote, monkeypatch, total, body, count):
    monkeypatch.setitem(BUDGETS, WORKER, replace(BUDGETS[WORKER], total=total))
    async with connect(remote, NODE) as client, connect(remote, OTHER_NODE) as other:
        assert count == len(await start_calls(client, 30, HEARTBEAT, body))
        assert (
            "for all swarm-worker clients" in (await client.status(client.call(HEARTBEAT, body)))[1]
        )
        assert OK == await heartbeat(other, 50_000)


async def test_unread_responses_are_charged(client):
    request = encode(api.SessionRequest(session_id="4000000"))
    assert 9 == len(await start_calls(client, 20, SESSION, request, end=True))


async def test_input_for_a_stalled_handler_is_charged(client):
    stall = encode(api.PublishLogsMessage(subscription_id="stall"))
    streams = await start_calls(client, 600, PUBLISH, stall)
    for stream in streams:
        client.send(stream, bytes(60_000))
    await client.sync()
    assert (32 << 20) // 60_007 == sum(not client.headers[stream] for stream in streams)
    assert OK == await heartbeat(client)


async def test_streaming_calls_cannot_crowd_out_heartbeats(client):
    assert 64 == len(await start_calls(client, 70, SESSION, prefix(0), end=True))
    assert 900 == len(await start_calls(client, 910, PUBLISH))
    assert OK == await heartbeat(client)


async def test_connection_limit(remote):
    async with contextlib.AsyncExitStack() as stack:
        for _ in range(32):
            client = await stack.enter_async_context(connect(remote, NODE))
            await client.sync()
        async with connect(remote, NODE) as extra:
            extra.call(HEARTBEAT, prefix(0), end=True)
            await extra.wait(lambda: extra.closed)
        assert "limit of 32 connections reached for node w" in extra.goaway
        async with dial_manager(remote, NODE) as channel:
            with pytest.raises(aio.AioRpcError) as raised:
                await DispatcherStub(channel).Heartbeat(api.HeartbeatRequest(), timeout=30)
        assert "limit of 32 connections reached for node w" in str(from_rpc_error(raised.value))
        assert OK == await heartbeat(client)


async def test_idle_connection_over_the_limit_is_closed(remote, monkeypatch):
    async with contextlib.AsyncExitStack() as stack:
        for _ in range(32):
            client = await stack.enter_async_context(connect(remote, NODE))
            await client.sync()
        monkeypatch.setattr(acceptor, "HANDSHAKE_TIMEOUT_SECONDS", 1.0)
        async with connect(remote, NODE) as extra:
            await extra.wait(lambda: extra.closed)
        assert extra.goaway is None
        assert OK == await heartbeat(client)


async def test_follower_forwards_a_thousand_nodes_and_each_is_charged_separately(remote):
    async with connect(remote, FOLLOWER) as follower:
        assert 8 == len(await start_calls(follower, 100, HEARTBEAT, LARGE, on_behalf_of("greedy")))
        for index in range(1_000):
            for _ in range(4):
                follower.call(SESSION, prefix(0), on_behalf_of(f"n{index}"), end=True)
        assert OK == await heartbeat(follower, 50_000, on_behalf_of("n0"))
        responses = [headers for headers in follower.headers.values() if headers]
        assert 4_000 == sum("grpc-status" not in headers for headers in responses)


async def test_demoted_manager_cannot_charge_other_nodes(remote, roles):
    roles["m"] = NodeStatus.WORKER
    async with connect(remote, FOLLOWER) as demoted:
        assert 8 == len(await start_calls(demoted, 9, HEARTBEAT, LARGE, on_behalf_of("a")))
        assert [] == await start_calls(demoted, 1, HEARTBEAT, LARGE, on_behalf_of("b"))


async def test_new_connection_of_a_removed_node_gets_no_worker_budget(client, remote, roles):
    assert OK == await heartbeat(client)
    roles["w"] = NodeStatus.REMOVED
    async with connect(remote, NODE) as second:
        await second.sync()
        assert 4 == second.settings[frames.MAX_CONCURRENT_STREAMS]


async def test_limits_follow_role_changes(remote, roles):
    async with connect(remote, FOLLOWER) as client:
        await client.sync()
        for role, limit in ((NodeStatus.REMOVED, 4), (NodeStatus.MANAGER, 100_000)):
            roles["m"] = role
            await client.wait(lambda n=limit: n == client.settings[frames.MAX_CONCURRENT_STREAMS])
        assert 20 == len(await start_calls(client, 20, HEARTBEAT, LARGE))
        roles["m"] = NodeStatus.WORKER
        await client.wait(lambda: client.closed)
        assert "the node exceeds the limits of its new role" == client.goaway


@pytest.mark.parametrize(
    ("method", "body"),
    [(HEARTBEAT, b""), (HEARTBEAT, prefix(0)), (HEARTBEAT, LARGE), (PUBLISH, prefix(0) + b"\0")],
)
async def test_incomplete_request_expires_but_idle_stream_stays(client, monkeypatch, method, body):
    monkeypatch.setattr(calls, "REQUEST_TIMEOUT_SECONDS", 0.05)
    idle = client.call(PUBLISH, prefix(0))
    expected = (Status.DEADLINE_EXCEEDED, "the request was still incomplete after 0.05 seconds")
    assert expected == await client.status(client.call(method, body))
    client.send(idle, b"", end=True)
    assert OK == await client.status(idle)


@pytest.mark.parametrize("tail", [b"", frames.settings({}) + frames.frame(frames.HEADERS, 0, 1)])
async def test_incomplete_headers_expire(fast_sweeps, server, control, tail):
    async with connect(control, preface=frames.PREFACE + tail) as client:
        await client.wait(lambda: client.closed)
    assert "headers were still incomplete after 30 seconds" == client.goaway


async def test_silent_client_is_dropped_unless_it_is_local(fast_sweeps, remote, control):
    async with connect(control) as local, connect(remote, NODE) as client:
        await client.wait(lambda: client.closed)
        assert client.pings
        assert OK == await heartbeat(local)


async def test_grpcio_bandwidth_probes_and_cancellations_are_not_limited(remote):
    async with dial_manager(remote, NODE, {"grpc.http2.bdp_probe": 1}) as channel:
        stub = DispatcherStub(channel)
        witness = stub.Session(api.SessionRequest())
        await witness.read()
        for _ in range(500):
            call = stub.Session(api.SessionRequest(session_id="100000"))
            await call.read()
            call.cancel()
        batch = api.PublishLogsMessage(subscription_id="x" * 100_000)
        await LogBrokerStub(channel).PublishLogs([batch] * 500)
        assert not witness.done()


class RemoteLeader:
    is_local = False
    version = 0

    def __init__(self, channel):
        self._channel = channel

    async def find(self, **_):
        return self._channel


@pytest.mark.parametrize(
    ("body", "status"),
    [(prefix(5_000_000), Status.RESOURCE_EXHAUSTED), (prefix(1) + b"\xff", Status.INTERNAL)],
)
async def test_follower_reports_invalid_stream_messages_like_the_leader(
    server_factory, remote, client, body, status
):
    expected = await client.status(client.call(PUBLISH, prefix(0) + body))
    assert status == expected[0]
    async with dial_manager(remote, FOLLOWER) as channel:
        follower = server_factory(leader=RemoteLeader(channel))
        address = f"127.0.0.1:{follower.listen_remote('127.0.0.1:0')}"
        async with run_server(follower), connect(address, NODE) as indirect:
            assert expected == await indirect.status(indirect.call(PUBLISH, prefix(0) + body))


def test_incomplete_json_requests_share_the_byte_budget():
    peer = Peer(None, "", local=True, user="eve", account=UnixAccount("eve"))
    account, sent = Accounts(lambda _: None).for_peer(peer), []
    connections = [JsonConnection(sent.append, print, peer, account) for _ in range(17)]
    for connection in connections[:16]:
        connection.receive(b" " * 4_000_000)
    with pytest.raises(frames.ProtocolError, match="64 MiB of buffered messages"):
        connections[16].receive(b" " * 4_000_000)
    for connection in connections:
        connection.close()
    assert 0 == account.pool.buffered_bytes

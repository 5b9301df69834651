"""Node calls through a real server, between a client and an agent's call server."""

import asyncio
import contextlib
from functools import partial
from random import Random

import pytest
from grpc import aio

from swarmd import api
from swarmd.api.protos.node_calls_pb2 import CallFrame
from swarmd.api.protos.node_calls_pb2_grpc import NodeCallsStub
from swarmd.common import ids
from swarmd.common.clock import SystemClock
from swarmd.errors import (
    NotFoundError,
    PermissionDeniedError,
    ResourceExhaustedError,
    TooLargeError,
    UnavailableError,
    UnimplementedError,
)
from swarmd.rpc import accounts
from swarmd.rpc.authorize import Authorizer
from swarmd.rpc.channel import dial_manager
from swarmd.rpc.node_calls import MAX_MESSAGE_BYTES, NodeStream, call_node, open_call
from swarmd.rpc.server import make_server
from swarmd.rules.settings import kinds
from swarmd.security.identity import UnixAccount
from swarmd.store import MemoryBackend, Store
from tests.fakes.clock import FakeClock
from tests.integration.rpc.probe import CALLERS, SERVER_CERTIFICATES
from tests.support.objects import builders
from workers.agent.calls.server import CallServer
from workers.manager.relays.node_calls import shares
from workers.manager.relays.node_calls.server import ANSWER_TIMEOUT_SECONDS, NodeCallRelay

CHUNK = bytes(64 << 10)
MAX_BUFFERED_CHUNKS = 200


class Operations:
    """The operations of the test node."""

    def __init__(self) -> None:
        self.cancelled = asyncio.Event()
        self.sent = 0

    async def echo(self, request: bytes, stream: NodeStream) -> None:
        await stream.send(request)
        async for message in stream:
            await stream.send(message)

    async def fail(self, request: bytes, stream: NodeStream) -> None:
        await stream.send(b"partial")
        raise NotFoundError("task", "t1")

    async def flood(self, request: bytes, stream: NodeStream) -> None:
        try:
            while True:
                await stream.send(CHUNK)
                self.sent += 1
        finally:
            self.cancelled.set()


@pytest.fixture
def clock():
    return FakeClock()


@pytest.fixture
async def store(clock):
    async with Store(MemoryBackend(), clock) as store:
        for node_id in ("w", "silent", "docker"):
            node = builders.node(f"host-{node_id}")
            node.id = node_id
            node.description.engine.ClearField("plugins")
            node.description.engine.engine_version = "1"
            if node_id != "docker":
                node.description.engine.plugins.add(type="Engine", name="supervisord")
                kinds.describe(node.description)
            await store.update(lambda tx, node=node: tx.nodes.create(node))
        yield store


@pytest.fixture
def server_factory(store, clock):
    return lambda: make_server(
        [NodeCallRelay(store, clock, Random(1), is_admin=lambda account: account.user == "anna")],
        Authorizer(SERVER_CERTIFICATES.identity),
        certificates=SERVER_CERTIFICATES,
        clock=SystemClock(),
        rng=Random(1),
        policy=lambda _, method: method,  # roles allow every call
    )


@pytest.fixture
def operations():
    return Operations()


@pytest.fixture
async def agent(remote, operations):
    """Run the agent of node `w`, and yield its channel."""
    handlers = {name: getattr(operations, name) for name in ("echo", "fail", "flood")}
    calls = CallServer(handlers, SystemClock(), Random(1))
    async with dial_manager(remote, CALLERS["worker"]) as channel:
        tasks = [asyncio.create_task(calls.run()), asyncio.create_task(calls.follow(channel))]
        yield channel
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)


@pytest.fixture
async def client(remote, agent):
    async with dial_manager(remote, CALLERS["manager"]) as channel:
        yield channel


async def read_all(stream: NodeStream) -> list[bytes]:
    return [message async for message in stream]


async def test_messages_flow_in_both_directions(client):
    async with open_call(client, "w", "echo", b"first") as stream:
        await stream.send(b"")
        await stream.send(b"last")
        await stream.close_send()
        assert [b"first", b"", b"last"] == await read_all(stream)


async def test_cancelled_call_leaves_no_pending_write(client):
    async def hold():
        async with open_call(client, "w", "echo"):
            await asyncio.Event().wait()

    pending = set()
    for steps in range(1, 8):
        caller = asyncio.create_task(hold())
        for _ in range(steps):
            await asyncio.sleep(0)
        pending |= {task for task in asyncio.all_tasks() if "rpc/node_calls.py" in repr(task)}
        caller.cancel()
        await asyncio.gather(caller, return_exceptions=True)
    assert set() == (await asyncio.wait(pending, timeout=30))[1]


async def test_error_follows_output_while_client_is_still_sending(client):
    async with open_call(client, "w", "fail") as stream:
        for _ in range(MAX_BUFFERED_CHUNKS):
            await stream.send(CHUNK)
        assert b"partial" == await stream.receive()
        with pytest.raises(NotFoundError, match=r"^task t1 not found$"):
            await stream.receive()


async def test_slow_client_limits_the_handler_and_leaving_cancels_it(client, operations):
    async with open_call(client, "w", "flood"):
        for _ in range(50):  # other calls still work, and give the handler time to send
            with pytest.raises(NotFoundError):
                await call_node(client, "w", "fail", timeout_seconds=120)
        assert 0 < operations.sent < MAX_BUFFERED_CHUNKS
    await operations.cancelled.wait()


async def test_disconnect_fails_the_call_and_cancels_the_handler(client, agent, operations):
    async with open_call(client, "w", "flood") as stream:
        await stream.receive()
        await agent.close()
        with pytest.raises(UnavailableError, match="node host-w disconnected"):
            await read_all(stream)
    await operations.cancelled.wait()


async def test_node_that_goes_down_fails_open_and_new_calls(client, store):
    def mark_down(tx):
        node = tx.nodes.copy("w")
        node.status.state = api.NodeStatus.State.DOWN
        tx.nodes.update(node)

    async with open_call(client, "w", "echo") as stream:
        await store.update(mark_down)
        with pytest.raises(UnavailableError, match="node host-w is down"):
            await read_all(stream)
    with pytest.raises(UnavailableError, match="node host-w is down"):
        await call_node(client, "w", "echo")


@pytest.mark.parametrize(
    ("node_id", "error", "message"),
    [
        ("missing", NotFoundError, "node missing not found"),
        ("docker", UnimplementedError, "host-docker runs Docker Engine"),
        ("w", UnimplementedError, "does not support dance"),
    ],
)
async def test_unsupported_call_is_explained(client, node_id, error, message):
    with pytest.raises(error, match=message):
        await call_node(client, node_id, "dance", timeout_seconds=120)


async def test_unanswered_call_times_out(client, clock):
    calling = asyncio.create_task(call_node(client, "silent", "echo", timeout_seconds=120))
    await clock.wait_sleepers()
    clock.advance(seconds=ANSWER_TIMEOUT_SECONDS)
    with pytest.raises(UnavailableError, match="host-silent did not respond"):
        await calling


async def test_worker_cannot_call(agent):
    with pytest.raises(PermissionDeniedError):
        await call_node(agent, "w", "echo")


async def test_node_cannot_answer_the_call_of_another_node(client, agent, clock):
    calling = asyncio.create_task(call_node(client, "silent", "echo", timeout_seconds=120))
    await clock.wait_sleepers()
    stream = NodeStream(NodeCallsStub(agent).AnswerCall())
    await stream.write_frame(CallFrame(accepted=ids.new_id(Random(1))))  # the first call's ID
    with pytest.raises(NotFoundError, match="call"):
        await stream.read_frame()
    assert not calling.done()
    calling.cancel()


async def test_limits(client):
    with pytest.raises(TooLargeError):
        await call_node(client, "w", "echo", bytes(MAX_MESSAGE_BYTES + 1))
    async with contextlib.AsyncExitStack() as stack:
        for _ in range(shares.MAX_ADMIN_CALLS):
            await stack.enter_async_context(open_call(client, "w", "echo"))
        with pytest.raises(ResourceExhaustedError, match="already has 64 open calls"):
            await call_node(client, "w", "echo")


class UserChannel:
    """A channel that acts for a Unix user, as that of the web process does."""

    def __init__(self, channel, user: str) -> None:
        self._channel, self._metadata = channel, [accounts.encode(UnixAccount(user))]

    def __getattr__(self, kind):
        create = getattr(self._channel, kind)
        return lambda *args, **options: partial(create(*args, **options), metadata=self._metadata)


async def test_users_cannot_block_each_other_or_admins(server, control, agent):
    async def open_all(user: str) -> tuple[int, str]:
        count = 0
        try:
            while True:
                call = open_call(UserChannel(channel, user) if user else channel, "w", "echo")
                await stack.enter_async_context(call)
                count += 1
        except ResourceExhaustedError as error:
            return count, str(error)

    async with (
        aio.insecure_channel(f"unix:{control}") as channel,
        contextlib.AsyncExitStack() as stack,
    ):
        results = [await open_all(user) for user in (*"abcdef", "anna", "")]
        assert [32, 32, 32, 32, 4, 4, 32, 32] == [count for count, _ in results]
        assert "already has 32 open calls of user a: close some" in results[0][1]
        assert "already has 132 open calls of users, including 4 of e" in results[4][1]

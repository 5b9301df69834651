"""The NodeCalls service, which joins a client's stream to one that the node's agent opens.

Each agent watches the IDs of its open calls, answers the new ones and cancels those that disappear.
A cancellation therefore never waits behind data that a handler has not read.
"""

import asyncio
from collections import deque
from collections.abc import AsyncIterator, Awaitable, Callable, Mapping
from contextlib import AbstractAsyncContextManager, asynccontextmanager, suppress
from functools import partial
from random import Random
from typing import Any, Final, Self

from swarmd import api
from swarmd.api import nodes
from swarmd.api.protos.node_calls_pb2 import CallFrame, WatchCallsRequest, WatchCallsResponse
from swarmd.api.protos.node_calls_pb2_grpc import NodeCallsServicer
from swarmd.common import ids
from swarmd.common.clock import Clock
from swarmd.common.concurrency import OwnedTasks
from swarmd.errors import (
    InvalidArgumentError,
    NotFoundError,
    Status,
    SwarmError,
    UnavailableError,
    UnimplementedError,
)
from swarmd.rpc.authorize import get_caller
from swarmd.rpc.errors import from_status
from swarmd.rpc.node_calls import check_size
from swarmd.security.identity import Caller, UnixAccount
from swarmd.store import Deleted, Select, Store, Updated, Watcher
from workers.manager.relays.node_calls import shares
from workers.manager.relays.node_calls.shares import Owner

ANSWER_TIMEOUT_SECONDS: Final = 15.0

Guard = Callable[[CallFrame.Open, Caller], Awaitable[None]]
"""A check that runs before an operation is sent to its node. It raises SwarmError to reject it."""
_MAX_FRAMES: Final = 2


class Pipe:
    """A queue with one writer and one reader. Closing it does not discard queued frames."""

    def __init__(self) -> None:
        self._frames: deque[CallFrame] = deque()
        self._changed = asyncio.Event()
        self._is_closed = False

    async def put(self, frame: CallFrame) -> None:
        """Wait for space and queue the frame, or discard it if the pipe is closed."""
        while len(self._frames) >= _MAX_FRAMES and not self._is_closed:
            await self._wait()
        if not self._is_closed:
            self._frames.append(frame)
            self._changed.set()

    def close(self) -> None:
        self._is_closed = True
        self._changed.set()

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> CallFrame:
        while not self._frames:
            if self._is_closed:
                raise StopAsyncIteration
            await self._wait()
        self._changed.set()
        return self._frames.popleft()

    async def _wait(self) -> None:
        self._changed.clear()
        await self._changed.wait()


class Call:
    """An open call. `answered` is also set if the call ends first."""

    def __init__(self, call_id: str, opening: CallFrame.Open, node_name: str, owner: Owner) -> None:
        self.id = call_id
        self.owner = owner
        self.opening = opening
        self.node_name = node_name
        self.to_node, self.to_client = Pipe(), Pipe()
        self.answered = asyncio.Event()
        self.result: CallFrame.Result | None = None

    async def send(self, message: bytes) -> None:
        await self.to_node.put(CallFrame(data=message))

    async def receive(self) -> bytes | None:
        """Return the node's next message, or None after the last. Raise if the call failed."""
        if (frame := await anext(self.to_client, None)) is not None:
            return frame.data
        assert self.result is not None
        if self.result.code == Status.OK:
            return None
        text = self.result.message
        prefix = "" if text.startswith(self.node_name) else f"{self.node_name}: "
        raise from_status(self.result.code, prefix + text)

    async def response(self) -> bytes:
        """Wait until the call has succeeded, and return its last message."""
        last = b""
        while (message := await self.receive()) is not None:
            last = message
        return last


class NodeCallRelay(NodeCallsServicer):
    """The servicer for NodeCalls. `guards` are keyed by operation."""

    def __init__(
        self,
        store: Store,
        clock: Clock,
        rng: Random,
        guards: Mapping[str, Guard] | None = None,
        is_admin: Callable[[UnixAccount], bool] = lambda _: False,
    ) -> None:
        self._store = store
        self._clock = clock
        self._rng = rng
        self._guards = guards or {}
        self._is_admin = is_admin
        self._calls: dict[str, dict[str, Call]] = {}  # by node ID and call ID
        self._watchers: dict[str, asyncio.Event] = {}

    # Clients.

    async def CallNode(
        self, request_iterator: AsyncIterator[CallFrame], context: Any
    ) -> AsyncIterator[CallFrame]:
        """Relay one call until the client closes its stream."""
        first = await anext(request_iterator, CallFrame())
        async with self._serving(first.open, get_caller(context)) as call, OwnedTasks() as owned:
            sending = owned.start(self._relay_requests(call, request_iterator))
            await call.answered.wait()
            yield CallFrame(accepted=call.id)
            async for frame in call.to_client:
                yield frame
            yield CallFrame(result=call.result)
            await sending

    def open(
        self, node_id: str, operation: str, request: bytes
    ) -> AbstractAsyncContextManager[Call]:
        """Start an operation for the leader itself. Leaving the block cancels it."""
        opening = CallFrame.Open(node_id=node_id, operation=operation, request=request)
        return self._serving(opening, None)

    @asynccontextmanager
    async def _serving(self, opening: CallFrame.Open, caller: Caller | None) -> AsyncIterator[Call]:
        call = await self._open(opening, caller)
        async with OwnedTasks() as owned:
            _ = owned.start(self._expire_unanswered(call))
            _ = owned.start(self._watch_node(call))
            try:
                yield call
            finally:
                self._fail(call, "the client disconnected")

    async def _open(self, opening: CallFrame.Open, caller: Caller | None) -> Call:
        if not (opening.node_id and opening.operation):
            raise InvalidArgumentError("the first frame must name a node and an operation")
        check_size(opening.request)
        node = self._store.view().nodes.get(opening.node_id)
        if node is None:
            raise NotFoundError("node", opening.node_id)
        name = f"node {node.description.hostname or node.id}"
        _check_node(node, name, opening.operation)
        if caller is not None and (guard := self._guards.get(opening.operation)):
            await guard(opening, caller)
        owner = self._identify(caller)
        shares.check(owner, [call.owner for call in self._calls.get(node.id, {}).values()], name)
        call = Call(ids.new_id(self._rng), opening, name, owner)
        self._calls.setdefault(node.id, {})[call.id] = call
        self._notify(node.id)
        return call

    def _identify(self, caller: Caller | None) -> Owner:
        if caller is None or caller.account is None:
            return Owner()
        return Owner(caller.account.user, self._is_admin(caller.account))

    async def _relay_requests(self, call: Call, frames: AsyncIterator[CallFrame]) -> None:
        try:
            async for frame in frames:
                check_size(frame.data)
                await call.to_node.put(frame)
        except SwarmError as error:
            self._fail(call, str(error), error.status)
        else:
            await call.to_node.put(CallFrame(end_of_data=True))

    async def _expire_unanswered(self, call: Call) -> None:
        await self._clock.sleep(ANSWER_TIMEOUT_SECONDS)
        if not call.answered.is_set():
            self._fail(
                call,
                f"{call.node_name} did not respond within {ANSWER_TIMEOUT_SECONDS:g} seconds:"
                " check that it is connected to a manager that runs the same release",
            )

    async def _watch_node(self, call: Call) -> None:
        node_id = call.opening.node_id
        changes = Select(api.Node, {Updated, Deleted}, lambda event: event.object.id == node_id)
        with suppress(SwarmError):  # if the store closes, so do the streams
            await self._store.follow(partial(self._fail_if_down, call), changes)

    async def _fail_if_down(self, call: Call, watcher: Watcher) -> None:
        def check() -> None:
            node = self._store.view().nodes.get(call.opening.node_id)
            if node is None or nodes.is_down(node):
                self._fail(call, f"{call.node_name} is down")

        check()
        async for _ in watcher:
            check()

    def _fail(self, call: Call, message: str, status: Status = Status.UNAVAILABLE) -> None:
        self._finish(call, CallFrame.Result(code=status, message=message))

    def _finish(self, call: Call, result: CallFrame.Result) -> None:
        """End the call with this result, unless it already has one."""
        if call.result is not None:
            return
        call.result = result
        call.answered.set()
        call.to_node.close()
        call.to_client.close()
        node_id = call.opening.node_id
        del self._calls[node_id][call.id]
        if not self._calls[node_id]:
            del self._calls[node_id]
        self._notify(node_id)

    def _notify(self, node_id: str) -> None:
        if changed := self._watchers.get(node_id):
            changed.set()

    # Agents.

    async def WatchCalls(
        self, request: WatchCallsRequest, context: Any
    ) -> AsyncIterator[WatchCallsResponse]:
        """Stream the calling node's open calls. A new stream replaces the previous one."""
        node_id = get_caller(context).node_id
        self._notify(node_id)
        changed = self._watchers[node_id] = asyncio.Event()
        try:
            while self._watchers.get(node_id) is changed:
                changed.clear()
                yield WatchCallsResponse(call_ids=self._calls.get(node_id, ()))
                await changed.wait()
        finally:
            if self._watchers.get(node_id) is changed:
                del self._watchers[node_id]

    async def AnswerCall(
        self, request_iterator: AsyncIterator[CallFrame], context: Any
    ) -> AsyncIterator[CallFrame]:
        """Connect the calling node to one of its own calls."""
        call_id = (await anext(request_iterator, CallFrame())).accepted
        call = self._calls.get(get_caller(context).node_id, {}).get(call_id)
        if call is None or call.answered.is_set():
            raise NotFoundError("call", call_id)
        call.answered.set()
        owned = OwnedTasks()
        _ = owned.start(self._relay_replies(call, request_iterator))
        try:
            yield CallFrame(open=call.opening)
            async for frame in call.to_node:
                yield frame
        finally:
            self._fail(call, f"{call.node_name} disconnected")
            await owned.close()

    async def _relay_replies(self, call: Call, frames: AsyncIterator[CallFrame]) -> None:
        try:
            async for frame in frames:
                if frame.HasField("result"):
                    self._finish(call, frame.result)
                    return
                check_size(frame.data)
                await call.to_client.put(CallFrame(data=frame.data))
        except SwarmError as error:
            self._fail(call, f"{call.node_name}: {error}", error.status)
        self._fail(call, f"{call.node_name} disconnected")


def _check_node(node: api.Node, name: str, operation: str) -> None:
    """Raise if the node cannot answer a call. A node that has just joined has no description."""
    if nodes.is_down(node):
        raise UnavailableError(f"{name} is down")
    if nodes.is_described(node) and nodes.is_foreign(node):
        raise UnimplementedError(
            f"{name} runs Docker Engine, which does not support {operation}:"
            " use the docker command on that node"
        )

"""Answer the calls that the leader has for this node, each in its own task."""

import asyncio
from collections.abc import Awaitable, Callable, Iterable, Mapping
from contextlib import suppress
from random import Random
from typing import Any, Final

from grpc import StatusCode, aio

from swarmd.api.protos.node_calls_pb2 import CallFrame, WatchCallsRequest
from swarmd.api.protos.node_calls_pb2_grpc import NodeCallsStub
from swarmd.common.backoff import Backoff
from swarmd.common.clock import Clock
from swarmd.common.concurrency import OwnedTasks
from swarmd.common.logs import fields, get_logger
from swarmd.errors import Status, SwarmError
from swarmd.rpc.node_calls import NodeStream
from workers.common.reconcile import Failures

log = get_logger(__name__)

Handler = Callable[[bytes, NodeStream], Awaitable[None]]
"""An operation. It raises SwarmError to fail the call, and is cancelled if the client leaves."""

_MIN_RETRY_SECONDS: Final = 0.1
_MAX_RETRY_SECONDS: Final = 8.0


class CallServer:
    """The operations of this node, by name.

    A call lasts as long as its connection, so it survives a new session on the same connection.
    """

    def __init__(self, handlers: Mapping[str, Handler], clock: Clock, rng: Random) -> None:
        self._handlers = handlers
        self._clock = clock
        self._backoff = Backoff(_MIN_RETRY_SECONDS, _MAX_RETRY_SECONDS, rng)
        self._listed: set[str] = set()
        self._tasks = OwnedTasks()
        self._running: dict[str, asyncio.Task[None]] = {}
        self._cancelled: set[str] = set()

    async def run(self) -> None:
        """Wait until cancelled, then cancel the running calls and wait for their cleanup."""
        try:
            await asyncio.Event().wait()
        finally:
            for call_id in self._running:
                self._cancel(call_id)
            await asyncio.gather(*self._running.values(), return_exceptions=True)

    async def follow(self, channel: aio.Channel) -> None:
        """Start and cancel calls during a session. Return if the manager does not support them."""
        stub: Any = NodeCallsStub(channel)
        with Failures("watch for calls", self._clock, quiet=True) as failures:
            while True:
                failures.clear_unless_repeated()
                watch = stub.WatchCalls(WatchCallsRequest())
                try:
                    async for message in watch:
                        self._backoff.reset()
                        self._update(stub, message.call_ids if message is not None else ())
                except aio.AioRpcError as error:
                    if error.code() is StatusCode.UNIMPLEMENTED:
                        self._update(stub, ())
                        return
                    failures.add(error.details() or error.code().name)
                finally:
                    watch.cancel()
                task = asyncio.current_task()
                if task is not None and task.cancelling():  # grpcio can raise its own error instead
                    raise asyncio.CancelledError
                await self._clock.sleep(self._backoff.next())

    def _update(self, stub: Any, call_ids: Iterable[str]) -> None:
        previous, self._listed = self._listed, set(call_ids)
        for call_id in previous - self._listed:
            self._cancel(call_id)
        for call_id in self._listed - previous:
            self._start(stub.AnswerCall(), call_id)

    def _start(self, call: Any, call_id: str) -> None:
        def forget(_: object) -> None:
            del self._running[call_id]
            self._cancelled.discard(call_id)
            stream.cancel()

        stream = NodeStream(call)
        self._running[call_id] = self._tasks.start(self._answer(stream, call_id))
        self._running[call_id].add_done_callback(forget)
        call.add_done_callback(lambda _: self._cancel(call_id))

    def _cancel(self, call_id: str) -> None:
        """Cancel a call only once, so that its cleanup is not interrupted."""
        if call_id in self._running and call_id not in self._cancelled:
            self._cancelled.add(call_id)
            self._running[call_id].cancel()

    async def _answer(self, stream: NodeStream, call_id: str) -> None:
        with suppress(SwarmError):  # the call has ended
            await stream.write_frame(CallFrame(accepted=call_id))
            opening = (await stream.read_frame()).open
            await stream.write_frame(CallFrame(result=await self._handle(opening, stream)))
            # Closing the stream could discard the result, so wait until the leader has it.
            while True:
                await stream.read_frame()

    async def _handle(self, opening: CallFrame.Open, stream: NodeStream) -> CallFrame.Result:
        operation = opening.operation
        if operation not in self._handlers:
            message = f"node {opening.node_id} does not support {operation}: upgrade it"
            return CallFrame.Result(code=Status.UNIMPLEMENTED, message=message)
        try:
            await self._handlers[operation](opening.request, stream)
        except SwarmError as error:
            message = str(error).encode(errors="backslashreplace").decode()
            return CallFrame.Result(code=error.status, message=message)
        except Exception as error:
            log.exception("call failed", extra=fields(operation=operation))
            location = f"{operation} ({type(error).__name__})"
            message = f"internal error in {location}; the node's log has details"
            return CallFrame.Result(code=Status.INTERNAL, message=message)
        return CallFrame.Result()

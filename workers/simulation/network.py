"""A simulated network with seeded delays, losses, duplicates and partitions.

It implements the gRPC channel interface, so the agent's real session code runs over it. As with
TCP, a partition delays messages until the link is restored, and callers rely on their own timeouts.
Each direction can be cut separately. A call may succeed but lose its response, or be delivered
again later, so that a stale report arrives after a newer one.
"""

import asyncio
import math
from collections import defaultdict, deque
from collections.abc import Callable
from contextlib import aclosing
from dataclasses import dataclass, field
from ipaddress import IPv4Address
from random import Random
from typing import Any, Final, Self

import grpc
from grpc import aio

from swarmd.common.concurrency import Changes, OwnedTasks, time_limit
from swarmd.errors import SwarmError, UnimplementedError
from swarmd.security.identity import WORKER, Caller

_MIN_DELAY_SECONDS: Final = 0.0005
_CODES: Final = {code.value[0]: code for code in grpc.StatusCode}
_MAX_DUPLICATE_DELAY: Final = 3.0
_FIRST_ADDRESS: Final = IPv4Address("198.18.0.1")
_NO_METADATA: Final = aio.Metadata()


@dataclass(slots=True)
class NetworkConditions:
    """The loss and duplication probabilities per call, and the maximum delay in seconds."""

    loss_rate: float = 0.0
    duplicate_rate: float = 0.0
    max_delay: float = 0.003


@dataclass(frozen=True, slots=True)
class Context:
    """The servicer context passed to RPC handlers."""

    caller: Caller
    metadata: tuple[tuple[str, str], ...] = ()

    def invocation_metadata(self) -> tuple[tuple[str, str], ...]:
        return self.metadata


class Link:
    """The connection from one host to the manager (up) and back (down)."""

    def __init__(self, rng: Random, conditions: NetworkConditions) -> None:
        self._rng = rng
        self.conditions = conditions
        self._restored = Changes()
        self.has_power = False
        self.disturbed_at = -math.inf
        """When the link was last cut or restored, or carried a message in bad conditions."""
        self.cut_up = False
        self.cut_down = False

    @property
    def is_connected(self) -> bool:
        return not (self.cut_up or self.cut_down)

    def cut(self, *, up: bool, down: bool) -> None:
        if (up, down) != (self.cut_up, self.cut_down):
            self.disturb()
        self.cut_up, self.cut_down = up, down
        if self.is_connected:
            self._restored.notify()

    def disturb(self) -> None:
        self.disturbed_at = asyncio.get_running_loop().time()

    async def up(self) -> None:
        """Wait for a message to reach the manager."""
        while self.cut_up:
            await self._restored.next.wait()
        await asyncio.sleep(self._delay())

    async def down(self) -> None:
        """Wait for a message to reach the host."""
        while self.cut_down:
            await self._restored.next.wait()
        await asyncio.sleep(self._delay())

    def should_drop(self) -> bool:
        return self._rng.random() < self.conditions.loss_rate

    def should_duplicate(self) -> bool:
        return self._rng.random() < self.conditions.duplicate_rate

    def duplicate_delay(self) -> float:
        return self._rng.uniform(0, _MAX_DUPLICATE_DELAY)

    def _delay(self) -> float:
        if self.conditions.loss_rate:
            self.disturb()
        # Most messages are fast. The occasional slow one exposes race conditions.
        slow = self._rng.random() < 0.1  # noqa: PLR2004
        return self._rng.uniform(
            _MIN_DELAY_SECONDS, self.conditions.max_delay if slow else 2 * _MIN_DELAY_SECONDS
        )


@dataclass(slots=True, eq=False)
class Server:
    """The manager's RPC server. Closing it cancels the running handlers."""

    servicers: tuple[object, ...]
    tasks: OwnedTasks = field(default_factory=OwnedTasks)
    handlers: dict[asyncio.Task[None], None] = field(default_factory=dict)

    def find_handler(self, name: str) -> Any:
        for servicer in self.servicers:
            if handler := getattr(servicer, name, None):
                return handler
        raise UnimplementedError(f"{name} is not simulated")

    def spawn(self, coro: Any) -> asyncio.Task[None]:
        task: asyncio.Task[None] = self.tasks.start(coro)
        self.handlers[task] = None
        task.add_done_callback(lambda _: self.handlers.pop(task, None))
        return task

    def close(self) -> None:
        for task in list(self.handlers):
            task.cancel()


class Network:
    """The route to the manager's server, which is None while the manager is down."""

    def __init__(self) -> None:
        self.server: Server | None = None
        self.requests = OwnedTasks()
        self.node_calls: defaultdict[str, asyncio.Queue[Any]] = defaultdict(asyncio.Queue)
        self._links: dict[str, Link] = {}

    def attach(self, link: Link) -> str:
        """Add a host and return its address."""
        address = str(_FIRST_ADDRESS + len(self._links))
        self._links[address] = link
        return address

    def connects(self, *addresses: str) -> bool:
        """Return whether these hosts can exchange packets."""
        links = map(self._links.get, addresses)
        return all(link and link.has_power and link.is_connected for link in links)

    def channel(self, address: str, node_id: str, cluster_id: str) -> "Channel":
        caller = Caller(node_id, WORKER, cluster_id, f"{address}:1", local=False)
        return Channel(self, self._links[address], Context(caller))


class Channel:
    """The subset of a gRPC channel that stubs use."""

    def __init__(self, network: Network, link: Link, context: Context) -> None:
        self._network = network
        self._link = link
        self._context = context

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        """Do nothing, because callers cancel their own streams."""

    def unary_unary(self, method: str, *_: Any, **__: Any) -> Callable[..., Any]:
        name = method.rpartition("/")[2]

        async def call(
            request: Any,
            timeout: float | None = None,  # noqa: ASYNC109  part of the gRPC interface
            metadata: Any = (),
        ) -> Any:
            try:
                async with time_limit(timeout):
                    return await self._exchange(name, request, self._context_with(metadata))
            except TimeoutError:
                raise _rpc_error(grpc.StatusCode.DEADLINE_EXCEEDED, "deadline exceeded") from None

        return call

    def unary_stream(self, method: str, *_: Any, **__: Any) -> Callable[..., Any]:
        service, name = method.strip("/").split("/")

        def call(request: Any, metadata: Any = ()) -> Stream:
            stream = Stream()
            if service.endswith(("Dispatcher", "Discovery")):
                stream.open(self._network, self._link, self._context_with(metadata), name, request)
            else:
                stream.end(_rpc_error(grpc.StatusCode.UNIMPLEMENTED, "not simulated"))
            return stream

        return call

    def stream_unary(self, method: str, *_: Any, **__: Any) -> Callable[..., Any]:
        def call(*_: Any, **__: Any) -> Any:
            raise _rpc_error(grpc.StatusCode.UNIMPLEMENTED, f"{method} is not simulated")

        return call

    stream_stream = stream_unary

    def _context_with(self, metadata: Any) -> Context:
        return Context(self._context.caller, tuple(metadata))

    async def _exchange(self, name: str, request: Any, context: Context) -> Any:
        await self._link.up()
        server = self._network.server
        if server is None:
            raise _rpc_error(grpc.StatusCode.UNAVAILABLE, "connection refused")
        copied = _copy(request)
        if self._link.should_duplicate():
            _ = server.spawn(self._send_duplicate(server, name, _copy(request), context))
        response = await self._handle(server, name, copied, context)
        if self._link.should_drop():
            await asyncio.Event().wait()  # block until the caller times out
        await self._link.down()
        return _copy(response)

    async def _handle(self, server: Server, name: str, request: Any, context: Context) -> Any:
        try:
            return await server.find_handler(name)(request, context)
        except SwarmError as error:
            raise _from_swarm_error(error) from None

    async def _send_duplicate(
        self, server: Server, name: str, request: Any, context: Context
    ) -> None:
        await asyncio.sleep(self._link.duplicate_delay())
        try:
            await self._handle(server, name, request, context)
        except aio.AioRpcError:
            return  # no caller is waiting for the duplicate's response


class Stream:
    """A server-streaming call."""

    def __init__(self) -> None:
        self._received: deque[Any] = deque()
        self._error: aio.AioRpcError | None = None
        self._ended = False
        self._waiting: asyncio.Future[None] | None = None
        self._tasks: list[asyncio.Task[None]] = []

    def open(self, network: Network, link: Link, context: Context, name: str, request: Any) -> None:
        """Send the request in the background."""
        coro = self._open(network, link, context, name, request)
        self._tasks.append(network.requests.start(coro))

    def cancel(self) -> None:
        """Cancel the call."""
        for task in self._tasks:
            task.cancel()

    def end(self, error: aio.AioRpcError | None) -> None:
        """End the stream, optionally with an error."""
        self._ended, self._error = True, error
        self._wake()

    def __aiter__(self) -> "Stream":
        return self

    async def __anext__(self) -> Any:
        while not self._received:
            if self._error is not None:
                raise self._error
            if self._ended:
                raise StopAsyncIteration
            self._waiting = asyncio.get_running_loop().create_future()
            try:
                await self._waiting
            except asyncio.CancelledError:
                self.cancel()  # as gRPC does
                raise
        return self._received.popleft()

    async def _open(
        self, network: Network, link: Link, context: Context, name: str, request: Any
    ) -> None:
        await link.up()
        server = network.server
        if server is None:
            self.end(_rpc_error(grpc.StatusCode.UNAVAILABLE, "connection refused"))
            return
        handler = self._serve(server, link, context, name, _copy(request))
        self._tasks.append(server.spawn(handler))

    async def _serve(
        self, server: Server, link: Link, context: Context, name: str, request: Any
    ) -> None:
        error: aio.AioRpcError | None = _rpc_error(grpc.StatusCode.UNAVAILABLE, "connection reset")
        try:
            async with aclosing(server.find_handler(name)(request, context)) as messages:
                async for message in messages:
                    copied = _copy(message)
                    await link.down()
                    self._received.append(copied)
                    self._wake()
            error = None
        except SwarmError as failure:
            error = _from_swarm_error(failure)
        finally:
            self.end(error)

    def _wake(self) -> None:
        if self._waiting is not None and not self._waiting.done():
            self._waiting.set_result(None)


def _copy(message: Any) -> Any:
    """Copy a message by serializing it, so that the two sides never share an object."""
    return type(message).FromString(message.SerializeToString())


def _from_swarm_error(error: SwarmError) -> aio.AioRpcError:
    return _rpc_error(_CODES[int(error.status)], str(error))


def _rpc_error(code: grpc.StatusCode, details: str) -> aio.AioRpcError:
    return aio.AioRpcError(code, _NO_METADATA, _NO_METADATA, details=details, debug_error_string="")

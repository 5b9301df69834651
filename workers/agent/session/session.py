"""A session with a dispatcher: registration, heartbeats, assignments and reports.

    session = Session(channel, clock)
    first_message = await session.register(description, previous_id)
    await session.run(...)  # Raises SwarmError when the session ends.

A session is never repaired. Any failure ends it, and the agent starts a new one.
"""

import asyncio
from collections.abc import AsyncIterable, AsyncIterator, Callable, Sequence
from typing import Any, Final, NoReturn, TypeVar

from grpc import aio

from swarmd import api
from swarmd.api import times
from swarmd.api.protos.dispatcher_pb2_grpc import DispatcherStub
from swarmd.common.clock import Clock
from swarmd.common.concurrency import time_limit
from swarmd.common.logs import fields, get_logger
from swarmd.errors import FailedPreconditionError, SwarmError, UnavailableError
from swarmd.rpc.errors import from_rpc_error
from workers.agent.session.assignments import continues
from workers.agent.session.reporter import Reporter, Update
from workers.agent.session.volume_reports import VolumeReports

log = get_logger(__name__)
MetadataSource = Callable[[], Sequence[tuple[str, str]]]

RPC_SECONDS: Final = 5.0
_DEFAULT_PERIOD_SECONDS: Final = 5.0
_T = TypeVar("_T")


class Session:
    """A dispatcher session on a channel that the caller owns."""

    def __init__(self, channel: aio.Channel, clock: Clock, vitals: MetadataSource = tuple) -> None:
        """Initialize the session. `vitals` returns the metadata to send with each heartbeat."""
        self._vitals = vitals
        self._dispatcher = DispatcherStub(channel)
        self._clock = clock
        self._messages: AsyncIterator[api.SessionMessage] | None = None
        self._call: Any = None
        self.id = ""

    async def register(
        self,
        description: api.NodeDescription,
        session_id: str,
        metadata: Sequence[tuple[str, str]] = (),
    ) -> api.SessionMessage:
        """Register this node, and return the dispatcher's first message.

        If the dispatcher still has the session `session_id`, it is resumed without registering
        again. Raise UnavailableError on timeout.
        """
        call = self._dispatcher.Session(
            api.SessionRequest(description=description, session_id=session_id), metadata=metadata
        )
        self._call, self._messages = call, _read_stream(call)
        try:
            async with time_limit(RPC_SECONDS):
                first = await anext(self._messages)
        except TimeoutError as error:
            call.cancel()
            raise UnavailableError("timed out waiting for the manager") from error
        self.id = first.session_id
        return first

    def close(self) -> None:
        """Close the session's stream. The channel can be reused for another session."""
        if self._call is not None:
            self._call.cancel()

    async def run(
        self,
        on_message: Callable[[api.SessionMessage], None],
        on_assignments: Callable[[api.AssignmentsMessage], None],
        reporter: Reporter,
        volumes: VolumeReports,
    ) -> NoReturn:
        """Run the session and dispatch its messages. Raise the SwarmError that ends it."""
        try:
            async with asyncio.TaskGroup() as group:
                group.create_task(self._heartbeat())
                group.create_task(self._listen(on_message))
                group.create_task(self._watch_assignments(on_assignments))
                group.create_task(reporter.run(self._report))
                group.create_task(volumes.run(self._report_unpublished))
        except BaseExceptionGroup as failures:
            raise first_error(failures) from None
        raise AssertionError("a session must end with an error")

    async def send_heartbeat(
        self, *metadata: tuple[str, str], seconds: float = RPC_SECONDS
    ) -> float:
        """Send one heartbeat and return the seconds until the next is due."""
        request = api.HeartbeatRequest(session_id=self.id)
        try:
            response = await self._dispatcher.Heartbeat(
                request, timeout=seconds, metadata=(*self._vitals(), *metadata)
            )
        except aio.AioRpcError as error:
            raise from_rpc_error(error) from error
        return times.seconds(response.period) or _DEFAULT_PERIOD_SECONDS

    async def _heartbeat(self) -> None:
        while True:
            await self._clock.sleep(await self.send_heartbeat())

    async def _listen(self, on_message: Callable[[api.SessionMessage], None]) -> None:
        assert self._messages is not None, "register() has not been called"
        async for message in self._messages:
            on_message(message)

    async def _watch_assignments(
        self, on_assignments: Callable[[api.AssignmentsMessage], None]
    ) -> None:
        """Receive assignments, reopening the stream if a message was missed."""
        while True:
            version = ""
            call = self._dispatcher.Assignments(api.AssignmentsRequest(session_id=self.id))
            try:
                async for message in _read_stream(call):
                    if not continues(version, message):
                        log.warning(
                            "assignments were lost: requesting the full set",
                            extra=fields(after=version),
                        )
                        break
                    version = message.results_in
                    on_assignments(message)
            finally:
                call.cancel()

    async def _report(self, updates: Sequence[Update]) -> None:
        request = api.UpdateTaskStatusRequest(session_id=self.id, updates=updates)
        try:
            await self._dispatcher.UpdateTaskStatus(request, timeout=RPC_SECONDS)
        except aio.AioRpcError as error:
            raise from_rpc_error(error) from error

    async def _report_unpublished(self, volume_ids: Sequence[str]) -> None:
        request = api.UpdateVolumeStatusRequest(session_id=self.id)
        for volume_id in volume_ids:
            request.updates.add(id=volume_id, unpublished=True)
        try:
            await self._dispatcher.UpdateVolumeStatus(request, timeout=RPC_SECONDS)
        except aio.AioRpcError as error:
            raise from_rpc_error(error) from error


async def _read_stream(call: AsyncIterable[_T]) -> AsyncIterator[_T]:
    """Yield a stream's messages. Raise SwarmError when it ends, even if it ends normally."""
    try:
        async for message in call:
            if message is None:  # grpcio could not deserialize the message.
                raise FailedPreconditionError(
                    "the manager sent a message that cannot be decoded, for example because a"
                    " service contains invalid UTF-8"
                )
            yield message
    except aio.AioRpcError as error:
        raise from_rpc_error(error) from error
    raise UnavailableError("the manager ended the session")


def first_error(error: BaseException) -> BaseException:
    """Return the first SwarmError in an exception group, or else its first exception."""
    if not isinstance(error, BaseExceptionGroup):
        return error
    inner = [first_error(cause) for cause in error.exceptions]
    return next((cause for cause in inner if isinstance(cause, SwarmError)), inner[0])

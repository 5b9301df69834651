"""Publish task logs for the subscriptions that a manager sends during a session.

As in SwarmKit, this is best effort and a failure never ends the session. Each subscription has its
own stream, so a slow subscriber applies backpressure only to its own reads.
"""

import asyncio
from collections.abc import AsyncGenerator, Callable, Sequence
from contextlib import aclosing, suppress
from functools import partial
from random import Random
from typing import Any, Final, Protocol

from grpc import aio

from swarmd import api
from swarmd.api import times
from swarmd.api.protos.logbroker_pb2_grpc import LogBrokerStub
from swarmd.common.backoff import Backoff
from swarmd.common.clock import Clock
from swarmd.common.concurrency import Changes, first_of, run_in_task, wait_any
from swarmd.common.logs import fields, get_logger
from swarmd.errors import SwarmError, UnavailableError, UnimplementedError
from swarmd.rpc.errors import from_rpc_error
from swarmd.rules.lifecycle import one_off
from swarmd.rules.runtime import log_blocks
from workers.agent.executors.errors import GoneError, RejectedError
from workers.agent.session.session import first_error
from workers.agent.task_logs.merge import Messages, Source, merge
from workers.agent.task_logs.retained import RetainedLogs
from workers.common.reconcile import Failures

log = get_logger(__name__)

FINISH_SECONDS: Final = 1.0
"""The time for which unfinished answers delay the end of a session."""

_PUBLISH: Final = "/docker.swarmkit.v1.LogBroker/PublishLogs"
_MIN_RETRY_SECONDS: Final = 0.1
_MAX_RETRY_SECONDS: Final = 8.0
_BATCH_BYTES: Final = 512 << 10


class Tasks(Protocol):
    """The part of the task set that the publisher uses."""

    def known(self) -> Sequence[api.Task]:
        """Return the assigned tasks and those that are being removed."""

    async def wait_assigned(self) -> None:
        """Wait until another task is assigned."""

    def output(
        self, task_id: str, options: api.LogSubscriptionOptions
    ) -> AsyncGenerator[api.LogMessage, None]:
        """Stream a task's output. With `follow`, wait for the task to start."""


class LogPublisher:
    """The log broker client for one channel. The caller owns the channel."""

    def __init__(
        self,
        channel: aio.Channel,
        tasks: Tasks,
        clock: Clock,
        rng: Random,
        retained: RetainedLogs | None = None,
    ) -> None:
        # grpcio's stubs have no useful static type for an async channel.
        self._broker: Any = LogBrokerStub(channel)
        # SwarmKit completes this call without a response, which the generated stub would log.
        self._publish: Any = channel.stream_unary(
            _PUBLISH, api.PublishLogsMessage.SerializeToString, _ignore_response
        )
        self._tasks = tasks
        self._clock = clock
        self._retained = retained
        self._backoff = Backoff(_MIN_RETRY_SECONDS, _MAX_RETRY_SECONDS, rng)
        self._answers: set[asyncio.Task[None]] = set()  # for subscriptions that do not follow

    async def run(self) -> None:
        """Serve subscriptions until cancelled, or return if the manager does not support them."""
        with Failures("subscribe to log requests", self._clock, quiet=True) as failures:
            while True:
                failures.clear_unless_repeated()
                try:
                    await run_in_task(self._listen(), self._finish)
                except UnimplementedError:
                    log.warning("manager does not support log subscriptions")
                    return
                except SwarmError as error:
                    failures.add(error)
                    await self._clock.sleep(self._backoff.next())

    async def _finish(self) -> None:
        """Let the answers end, because the manager cannot resume one in the next session."""
        if self._answers:
            await first_of(self._wait_answered(), self._clock.sleep(FINISH_SECONDS))

    async def _wait_answered(self) -> None:
        while self._answers:
            await wait_any(self._answers)

    async def _listen(self) -> None:
        """Serve one stream of subscriptions, and raise the SwarmError that ended it."""
        running: dict[str, asyncio.Task[None]] = {}
        call = self._broker.ListenSubscriptions(api.ListenSubscriptionsRequest())
        try:
            async with asyncio.TaskGroup() as group:
                try:
                    async for message in call:
                        if message is None:  # grpcio could not deserialize the message.
                            break
                        self._backoff.reset()
                        self._handle_message(message, running, group)
                finally:
                    for task in list(running.values()):
                        task.cancel()
        except ExceptionGroup as errors:
            raise _translate_error(errors) from None
        finally:
            call.cancel()
        raise UnavailableError("the manager closed the subscription stream")

    def _handle_message(
        self,
        message: api.SubscriptionMessage,
        running: dict[str, asyncio.Task[None]],
        group: asyncio.TaskGroup,
    ) -> None:
        if message.close:
            if task := running.pop(message.id, None):
                task.cancel()
        elif message.id not in running:
            task = running[message.id] = group.create_task(self._serve(message))
            task.add_done_callback(lambda _: running.pop(message.id, None))
            if not message.options.follow:
                self._answers.add(task)
                task.add_done_callback(self._answers.discard)

    async def _serve(self, message: api.SubscriptionMessage) -> None:
        """Publish the logs for one subscription."""
        details = fields(subscription=message.id)
        log.debug("publishing logs", extra=details)
        try:
            await _Publication(
                self._publish, self._tasks, self._retained, message, self._clock
            ).run()
        except SwarmError as error:
            extra = fields(subscription=message.id, reason=error)
            log.info("stopped publishing logs", extra=extra)
        except Exception:
            log.exception("cannot publish logs", extra=details)  # An unexpected engine error.
        else:
            log.debug("logs published", extra=details)


def _ignore_response(_: bytes) -> None:
    """Discard the response, which has no content."""


class _Publication:
    """The merged output of all existing and removed tasks that one subscription selects."""

    def __init__(
        self,
        publish: Any,
        tasks: Tasks,
        retained: RetainedLogs | None,
        message: api.SubscriptionMessage,
        clock: Clock,
    ) -> None:
        self._clock = clock
        self._publish = publish
        self._tasks = tasks
        self._retained = retained
        self._id = message.id
        self._selector = message.selector
        self._options = message.options
        self._task_ids = frozenset(message.selector.task_ids)
        self._service_ids = frozenset(message.selector.service_ids)
        self._node_ids = frozenset(message.selector.node_ids)
        self._sends_blocks = log_blocks.are_accepted(message.options)
        self._batch = api.PublishLogsMessage(subscription_id=self._id)
        self._batch_bytes = 0
        self._is_collected = False
        self._changes = Changes()

    async def run(self) -> None:
        """Publish all output, indefinitely with `follow`. Raise SwarmError on failure."""
        call = self._publish()
        try:
            async with asyncio.TaskGroup() as group:
                group.create_task(self._send(call))
                await self._collect(call)
                self._is_collected = True
                self._changes.notify()
            await call.write(api.PublishLogsMessage(subscription_id=self._id, close=True))
            await call.done_writing()
            with suppress(aio.AioRpcError):  # Everything was sent, so the status is irrelevant.
                await call
        except (ExceptionGroup, aio.AioRpcError, asyncio.InvalidStateError) as errors:
            raise _translate_error(errors) from None
        finally:
            call.cancel()

    async def _collect(self, call: Any) -> None:
        """Read the matching tasks. With `follow`, include tasks that are assigned later."""
        if self._retained:
            await self._retained.archive.wait_loaded()
        # Take both lists at the same time, so that a task that is being removed is in one of them.
        tasks = {task.id: task for task in self._tasks.known() if self._matches(task)}
        entries = (
            self._retained.archive.select(self._selector, self._retained.node_id)
            if self._retained
            else []
        )
        entries = [entry for entry in entries if entry.task_id not in tasks]
        if (tasks or entries) and not self._options.follow:
            # An empty batch makes the manager wait for this node before it orders the lines.
            await call.write(api.PublishLogsMessage(subscription_id=self._id))
        sources = await self._retained.sources(entries, self._options) if self._retained else []
        if not self._options.follow:
            sources += [Source(0.0, partial(self._read_task, task)) for task in tasks.values()]
        await self._copy(
            merge(Source(source.start, partial(self._open, source.open)) for source in sources)
        )
        if self._options.follow:
            await self._follow(list(tasks.values()))

    async def _follow(self, tasks: Sequence[api.Task]) -> None:
        seen: set[str] = set()
        async with asyncio.TaskGroup() as group:
            while True:
                for task in (*tasks, *self._tasks.known()):
                    if task.id not in seen and self._matches(task):
                        seen.add(task.id)
                        group.create_task(self._copy(self._open(partial(self._read_task, task))))
                tasks = ()
                await self._tasks.wait_assigned()

    async def _read_task(self, task: api.Task) -> Messages:
        """Yield a task's output, from the archive if it has been removed in the meantime."""
        is_empty = True
        try:
            async with aclosing(self._tasks.output(task.id, self._options)) as output:
                async for message in output:
                    is_empty = False
                    yield message
        except (GoneError, RejectedError):
            log.debug("task has no logs", extra=fields(task=task.id))
        except Exception as error:  # noqa: BLE001 - one task's failure must not affect the others
            log.warning("cannot read a task's logs", extra=fields(task=task.id, reason=error))
            yield _error_message(task, error, self._clock.now())
        if is_empty and self._retained and (entry := await self._retained.archive.find(task)):
            retained = self._retained.read(entry, self._options, self._options.tail)
            async with aclosing(retained):
                async for message in retained:
                    yield message

    async def _open(self, read: Callable[[], Messages]) -> Messages:
        """Yield a task's blocks, or its single lines if the subscriber does not accept blocks."""
        async with aclosing(read()) as blocks:
            async for block in blocks:
                for message in [block] if self._sends_blocks else log_blocks.split(block):
                    yield message

    async def _copy(self, messages: Messages) -> None:
        async with aclosing(messages):
            async for message in messages:
                await self._changes.wait_until(lambda: self._batch_bytes < _BATCH_BYTES)
                if not self._batch.messages:
                    self._changes.notify()
                self._batch.messages.append(message)
                self._batch_bytes += message.ByteSize()

    async def _send(self, call: Any) -> None:
        while True:
            await self._changes.wait_until(lambda: self._batch.messages or self._is_collected)
            if not (batch := self._batch).messages:
                return
            self._batch, self._batch_bytes = api.PublishLogsMessage(subscription_id=self._id), 0
            self._changes.notify()
            await call.write(batch)

    def _matches(self, task: api.Task) -> bool:
        return (
            task.id in self._task_ids
            or one_off.service_id(task) in self._service_ids
            or task.node_id in self._node_ids
        )


def _error_message(task: api.Task, error: Exception, now: float) -> api.LogMessage:
    """Format an error as a log line, because the subscriber cannot see the node's own log."""
    message = f"swarmd: the logs of this task cannot be read: {error}\n"
    return api.LogMessage(
        context=api.LogContext(service_id=task.service_id, node_id=task.node_id, task_id=task.id),
        timestamp=times.timestamp(now),
        stream=api.LogStream.LOG_STREAM_STDERR,
        data=message.encode(),
    )


def _translate_error(error: Exception) -> Exception:
    """Convert a stream failure to a SwarmError, and return other errors unchanged.

    This avoids `except*`, because Python 3.11.2 (Debian 12) wraps errors raised there in a group.
    """
    stream_errors, others = ExceptionGroup("", [error]).split(
        (aio.AioRpcError, asyncio.InvalidStateError)
    )
    if stream_errors is None or others is not None:
        return error
    first = first_error(stream_errors)
    if isinstance(first, aio.AioRpcError):
        return from_rpc_error(first)
    return UnavailableError("the manager closed the stream")

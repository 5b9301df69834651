"""Fake subscribers and agents for the log broker tests."""

import asyncio
from collections.abc import AsyncIterator, Iterable
from random import Random
from typing import Any

from swarmd import api
from swarmd.api import times
from swarmd.security.identity import WORKER, Caller
from swarmd.store import Store
from tests.fakes.clock import FakeClock
from tests.support.objects import builders
from workers.manager.relays.log_broker.server import LogBroker

RUNNING = api.TaskState.RUNNING
DOWN = api.NodeStatus.State.DOWN


class Context:
    """The parts of a call context that the broker uses."""

    def __init__(self, node_id: str) -> None:
        self.caller = Caller(node_id, WORKER, "cluster", "10.0.0.7:4711", local=False)


class BrokerHarness:
    """A store with a log broker."""

    def __init__(self, store: Store, clock: FakeClock) -> None:
        self.store = store
        self.clock = clock
        self.broker = LogBroker(store, clock, Random(0))
        self.calls: list[asyncio.Task[Any]] = []

    async def create(self, table: str, *objects: Any) -> None:
        for obj in objects:
            await self.store.update(lambda tx, item=obj: getattr(tx, table).create(item))

    async def edit(self, table: str, object_id: str, **fields: Any) -> None:
        def change(tx: Any) -> None:
            copy = getattr(tx, table).copy(object_id)
            copy.MergeFrom(type(copy)(**fields))
            getattr(tx, table).update(copy)

        await self.store.update(change)

    async def task(self, node_id: str = "n1", state: int = RUNNING, **fields: Any) -> api.Task:
        fields.setdefault("service_id", "web")
        task = builders.task(state=api.TaskState.ValueType(state), node_id=node_id, **fields)
        await self.create("tasks", task)
        return task

    async def agent(self, node_id: str) -> "Agent":
        """Create the node if needed and return an agent that listens for subscriptions."""
        if self.store.view().nodes.get(node_id) is None:
            node = builders.node(f"host-{node_id}")
            node.id = node_id
            await self.create("nodes", node)
        agent = Agent(self, node_id)
        agent.listen()
        await run_pending()
        return agent

    def subscribe(self, **selector: Any) -> "Subscriber":
        return Subscriber(self, selector, api.LogSubscriptionOptions())

    def follow(self, tail: int = 0, **selector: Any) -> "Subscriber":
        return Subscriber(self, selector, api.LogSubscriptionOptions(follow=True, tail=tail))

    def spawn(self, coroutine: Any) -> "asyncio.Task[Any]":
        self.calls.append(asyncio.create_task(coroutine))
        return self.calls[-1]

    async def close(self) -> None:
        for call in self.calls:
            call.cancel()
        await asyncio.gather(*self.calls, return_exceptions=True)


class Subscriber:
    """A client of SubscribeLogs."""

    def __init__(
        self, harness: BrokerHarness, selector: Any, options: api.LogSubscriptionOptions
    ) -> None:
        request = api.SubscribeLogsRequest(selector=api.LogSelector(**selector), options=options)
        self._stream = harness.broker.SubscribeLogs(request, Context("user"))
        self._first = harness.spawn(self._next())  # starts the call

    async def next(self) -> list[bytes]:
        """Return the lines of the next message, or raise the stream's error."""
        first, self._first = self._first, None
        message = await with_timeout(first or self._next())
        return [entry.data for entry in message.messages]

    async def read_all(self) -> list[bytes]:
        """Return all remaining lines, or raise the stream's error."""
        lines: list[bytes] = []
        try:
            while True:
                lines += await self.next()
        except EndOfStreamError:
            return lines

    async def close(self) -> None:
        if self._first is not None:
            self._first.cancel()
            await asyncio.gather(self._first, return_exceptions=True)
        await self._stream.aclose()

    async def _next(self) -> api.SubscribeLogsMessage:
        try:
            return await anext(self._stream)
        except StopAsyncIteration as error:
            raise EndOfStreamError from error


class EndOfStreamError(Exception):
    """A replacement for StopAsyncIteration that can propagate through tasks."""


class Agent:
    """A fake agent for one node."""

    def __init__(self, harness: BrokerHarness, node_id: str) -> None:
        self.node_id = node_id
        self._harness = harness
        self.subscriptions: asyncio.Queue[api.SubscriptionMessage] = asyncio.Queue()
        self.listening: asyncio.Task[None] | None = None

    def listen(self) -> None:
        self.listening = self._harness.spawn(self._listen())

    async def _listen(self) -> None:
        request = api.ListenSubscriptionsRequest()
        stream = self._harness.broker.ListenSubscriptions(request, Context(self.node_id))
        try:
            async for message in stream:
                self.subscriptions.put_nowait(message)
        finally:
            await stream.aclose()

    async def next_subscription(self) -> api.SubscriptionMessage:
        message: api.SubscriptionMessage = await with_timeout(self.subscriptions.get())
        return message

    async def disconnect(self) -> None:
        assert self.listening is not None
        self.listening.cancel()
        await asyncio.gather(self.listening, return_exceptions=True)

    def line(self, text: bytes, node_id: str | None = None, time: float = 0) -> api.LogMessage:
        context = api.LogContext(service_id="web", node_id=node_id or self.node_id, task_id="t")
        return api.LogMessage(context=context, data=text, timestamp=times.timestamp(time))

    def build_messages(
        self, subscription_id: str, *texts: bytes, close: bool = True
    ) -> list[api.PublishLogsMessage]:
        messages = [
            api.PublishLogsMessage(subscription_id=subscription_id, messages=[self.line(text)])
            for text in texts
        ]
        if close:
            messages.append(api.PublishLogsMessage(subscription_id=subscription_id, close=True))
        return messages

    async def publish(self, messages: Iterable[api.PublishLogsMessage]) -> None:
        await with_timeout(self.publishing(_stream(messages)))

    def publishing(self, messages: AsyncIterator[api.PublishLogsMessage]) -> Any:
        return self._harness.broker.PublishLogs(messages, Context(self.node_id))


async def _stream(
    messages: Iterable[api.PublishLogsMessage],
) -> AsyncIterator[api.PublishLogsMessage]:
    for message in messages:
        yield message


async def with_timeout(awaitable: Any) -> Any:
    async with asyncio.timeout(60):
        return await awaitable


async def run_pending() -> None:
    for _ in range(20):
        await asyncio.sleep(0)

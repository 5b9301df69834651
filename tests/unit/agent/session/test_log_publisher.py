"""Tests for serving log subscriptions over a real gRPC connection."""

import asyncio
import contextlib
from collections.abc import AsyncGenerator, AsyncIterator
from pathlib import Path
from random import Random

import pytest
from grpc import aio

from swarmd import api
from swarmd.api.protos.logbroker_pb2_grpc import (
    LogBrokerServicer,
    add_LogBrokerServicer_to_server,
)
from swarmd.errors import UnavailableError
from swarmd.rules.runtime import log_blocks
from tests.fakes.clock import FakeClock
from tests.support.objects import builders
from workers.agent.session.log_publisher import FINISH_SECONDS, LogPublisher


class Broker(LogBrokerServicer):
    """A fake log broker that sends queued subscriptions and records published messages."""

    def __init__(self) -> None:
        self.to_send: asyncio.Queue[api.SubscriptionMessage | None] = asyncio.Queue()
        self.published: asyncio.Queue[api.PublishLogsMessage] = asyncio.Queue()
        self.ended: asyncio.Queue[str] = asyncio.Queue()
        self.unblocked = asyncio.Event()
        self.unblocked.set()
        self.listeners = 0

    async def ListenSubscriptions(self, request, context):  # noqa: N802
        self.listeners += 1
        while message := await self.to_send.get():
            yield message

    async def PublishLogs(self, request_iterator, context):  # noqa: N802
        last = ""
        try:
            async for message in request_iterator:
                last = message.subscription_id
                await self.unblocked.wait()
                self.published.put_nowait(message)
        finally:
            self.ended.put_nowait(last)
        return api.PublishLogsResponse()

    def subscribe(self, subscription_id: str = "s", *, follow: bool = False, **selector) -> None:
        options = api.LogSubscriptionOptions(follow=follow)
        message = api.SubscriptionMessage(
            id=subscription_id, selector=api.LogSelector(**selector), options=options
        )
        self.to_send.put_nowait(message)

    def close(self, subscription_id: str = "s") -> None:
        self.to_send.put_nowait(api.SubscriptionMessage(id=subscription_id, close=True))

    async def lines(self, count: int) -> set[tuple[str, bytes]]:
        """Return the next `count` lines as (task ID, data) pairs."""
        lines: list[tuple[str, bytes]] = []
        while len(lines) < count:
            message = await with_timeout(self.published.get())
            assert not message.close
            lines += [(entry.context.task_id, entry.data) for entry in message.messages]
        assert count == len(lines)
        return set(lines)


class Tasks:
    """Fake tasks that each print one line, and further queued lines if followed."""

    def __init__(self) -> None:
        self.all: list[api.Task] = []
        self.more: dict[str, asyncio.Queue[bytes]] = {}
        self.failing: set[str] = set()
        self.endless: set[str] = set()
        self.slow: set[str] = set()
        self.read_count = 0
        self._task_added = asyncio.Event()

    def add(self, task_id: str, service_id: str = "web", node_id: str = "n1") -> api.Task:
        task = builders.task(service_id=service_id, node_id=node_id)
        task.id = task_id
        self.all.append(task)
        self.more[task_id] = asyncio.Queue()
        self._task_added.set()
        self._task_added = asyncio.Event()
        return task

    def known(self) -> list[api.Task]:
        return self.all

    async def wait_assigned(self) -> None:
        await self._task_added.wait()

    async def output(self, task_id, options) -> AsyncGenerator[api.LogMessage, None]:
        if task_id in self.failing:
            raise UnavailableError("engine is unreachable")
        yield _line(task_id, b"first\n")
        if task_id in self.slow:
            yield _line(task_id, await self.more[task_id].get())
        while task_id in self.endless:
            self.read_count += 1
            yield _line(task_id, bytes(16 << 10))
        while options.follow:
            yield _line(task_id, await self.more[task_id].get())


def _line(task_id: str, data: bytes) -> api.LogMessage:
    return api.LogMessage(context=api.LogContext(task_id=task_id), data=data)


@pytest.fixture
def broker() -> Broker:
    return Broker()


@pytest.fixture
def tasks() -> Tasks:
    return Tasks()


@pytest.fixture
def clock() -> FakeClock:
    return FakeClock()


@contextlib.asynccontextmanager
async def channel_to(path: Path, servicer: Broker | None) -> AsyncIterator[aio.Channel]:
    server = aio.server()
    if servicer is not None:
        add_LogBrokerServicer_to_server(servicer, server)
    server.add_insecure_port(f"unix:{path}")
    await server.start()
    try:
        async with aio.insecure_channel(f"unix:{path}") as channel:
            yield channel
    finally:
        await server.stop(None)


@pytest.fixture
async def running(broker, tasks, clock, tmp_path) -> AsyncIterator[asyncio.Task[None]]:
    async with channel_to(tmp_path / "s", broker) as channel:
        publisher = asyncio.create_task(LogPublisher(channel, tasks, clock, Random(0)).run())
        yield publisher
        publisher.cancel()
        await asyncio.wait([publisher])


async def with_timeout(awaitable):
    async with asyncio.timeout(60):
        return await awaitable


@pytest.mark.parametrize(
    ("selector", "count"),
    [
        ({"service_ids": ["web"]}, 2),
        ({"task_ids": ["t1", "t3"]}, 2),
        ({"node_ids": ["n1"]}, 3),
        ({"service_ids": ["other"], "node_ids": ["n2"], "task_ids": ["t9"]}, 0),
    ],
)
async def test_matching_logs_are_published_and_the_stream_closed(
    running, broker, tasks, selector, count
):
    for task_id, service in (("t1", "web"), ("t2", "web"), ("t3", "db")):
        tasks.add(task_id, service)
    broker.subscribe(**selector)
    assert count == len(await broker.lines(count))
    assert (await with_timeout(broker.published.get())).close
    assert "s" == await with_timeout(broker.ended.get())


async def test_follow_includes_new_tasks_and_stays_open(running, broker, tasks):
    tasks.add("t1")
    broker.subscribe(follow=True, service_ids=["web"])
    assert {("t1", b"first\n")} == await broker.lines(1)
    tasks.add("t2", "other")
    tasks.add("t3")
    assert {("t3", b"first\n")} == await broker.lines(1)
    tasks.more["t1"].put_nowait(b"more\n")
    assert {("t1", b"more\n")} == await broker.lines(1)
    assert broker.ended.empty()


async def test_closing_a_subscription_ends_its_stream(running, broker, tasks):
    tasks.add("t1")
    broker.subscribe(follow=True, service_ids=["web"])
    await broker.lines(1)
    broker.close()
    assert "s" == await with_timeout(broker.ended.get())


async def test_answer_is_completed_before_the_session_ends(running, broker, tasks):
    tasks.add("t1")
    tasks.slow.add("t1")
    broker.subscribe(service_ids=["web"])
    await with_timeout(broker.published.get())  # the empty batch that begins an answer
    running.cancel()
    tasks.more["t1"].put_nowait(b"last\n")
    await with_timeout(asyncio.wait([running]))
    await with_timeout(broker.ended.get())
    assert {("t1", b"first\n"), ("t1", b"last\n")} == await broker.lines(2)
    assert broker.published.get_nowait().close


async def test_stalled_answer_delays_the_next_session_only_briefly(running, broker, tasks, clock):
    tasks.add("t1")
    tasks.slow.add("t1")
    broker.subscribe(service_ids=["web"])
    await with_timeout(broker.published.get())  # the empty batch that begins an answer
    running.cancel()
    await with_timeout(clock.wait_sleepers())
    clock.advance(seconds=FINISH_SECONDS)
    await with_timeout(asyncio.wait([running]))
    assert running.cancelled()


async def test_duplicate_subscription_is_ignored(running, broker, tasks):
    tasks.add("t1")
    broker.subscribe(follow=True, service_ids=["web"])
    broker.subscribe(follow=True, service_ids=["web"])
    broker.subscribe("another", service_ids=["web"])
    await broker.lines(2)
    assert (await with_timeout(broker.published.get())).close
    assert broker.published.empty()


async def test_unreadable_task_does_not_block_others(running, broker, tasks, caplog):
    tasks.add("t1")
    tasks.add("t2")
    tasks.failing.add("t1")
    broker.subscribe(service_ids=["web"])
    reason = b"swarmd: the logs of this task cannot be read: engine is unreachable\n"
    assert {("t1", reason), ("t2", b"first\n")} == await broker.lines(2)
    assert (await with_timeout(broker.published.get())).close
    assert ["cannot read a task's logs"] == [entry.message for entry in caplog.records]


async def test_backpressure_applies_per_subscription(running, broker, tasks):
    tasks.add("t1")
    tasks.add("t2", "db")
    tasks.endless.add("t1")
    broker.unblocked.clear()
    broker.subscribe(follow=True, service_ids=["web"])
    await wait_until_stalled(lambda: tasks.read_count)
    assert 0 < tasks.read_count < 10_000
    before = tasks.read_count
    broker.unblocked.set()
    broker.subscribe("another", service_ids=["db"])
    async with asyncio.timeout(60):
        while (await broker.published.get()).subscription_id != "another":
            pass
        while tasks.read_count == before:
            await broker.published.get()


async def wait_until_stalled(count) -> None:
    """Wait until the count is non-zero and has stopped changing."""
    async with asyncio.timeout(60):
        last = -1
        while last != count() or not last:
            last = count()
            await asyncio.sleep(0.3)


async def test_closed_stream_is_reopened_after_a_delay(running, broker, clock, caplog):
    caplog.set_level("INFO")
    broker.to_send.put_nowait(None)
    await with_timeout(clock.wait_sleepers())
    assert ["failed to subscribe to log requests"] == [entry.message for entry in caplog.records]
    clock.advance(seconds=1)
    broker.subscribe(service_ids=["web"])
    assert (await with_timeout(broker.published.get())).close
    assert 2 == broker.listeners


async def test_publisher_exits_if_logs_are_unsupported(tasks, clock, tmp_path, caplog):
    async with channel_to(tmp_path / "s", None) as channel:
        await with_timeout(LogPublisher(channel, tasks, clock, Random(0)).run())
    assert ["manager does not support log subscriptions"] == [
        entry.message for entry in caplog.records
    ]


async def test_cancellation_is_not_lost_during_a_disconnect(broker, tasks, clock, tmp_path):
    tasks.add("t1")
    async with channel_to(tmp_path / "s", broker) as channel:
        publisher = asyncio.create_task(LogPublisher(channel, tasks, clock, Random(0)).run())
        broker.subscribe(follow=True, service_ids=["web"])
        await broker.lines(1)
        broker.to_send.put_nowait(None)
        await asyncio.sleep(0)
        publisher.cancel()
        await with_timeout(asyncio.wait([publisher]))
    assert publisher.cancelled()


@pytest.mark.usefixtures("running")
@pytest.mark.parametrize("accepts", [False, True])
async def test_blocks_are_split_unless_the_subscriber_accepts_them(broker, tasks, accepts: bool):
    tasks.add("a")
    tasks.more["a"].put_nowait(b"1\n2\n")
    options = api.LogSubscriptionOptions(follow=True)
    if accepts:
        log_blocks.accept(options)
    selector = api.LogSelector(task_ids=["a"])
    broker.to_send.put_nowait(api.SubscriptionMessage(id="s", selector=selector, options=options))
    expected = [b"first\n", b"1\n2\n"] if accepts else [b"first\n", b"1\n", b"2\n"]
    assert {("a", data) for data in expected} == await broker.lines(len(expected))

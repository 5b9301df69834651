"""Blocking calls wait only for calls of their own service, version and function."""

import asyncio
import threading
from concurrent.futures import Future
from contextvars import Context

import pytest

from swarmd import api
from swarmd.common.clock import SystemClock
from swarmd.common.concurrency import OwnedTasks
from workers.agent.executors import path_calls
from workers.agent.executors.errors import TemporaryError
from workers.agent.executors.path_calls import (
    THREADS_PER_QUEUE,
    HungPathError,
    PathCalls,
    TaskCalls,
    accessing,
)


class Node:
    """A node on which every path below /nfs hangs until `recovered` is set."""

    def __init__(self) -> None:
        self._calls = PathCalls(SystemClock(), path_calls.Threads().start)
        self._loop = asyncio.get_running_loop()
        self.recovered = threading.Event()
        self.hung = asyncio.Queue()
        self.reports = asyncio.Queue()

    def task(self, name: str, service: str = "web", version: int = 1) -> TaskCalls:
        task = api.Task(id=name, service_id=service, spec_version=api.Version(index=version))
        return TaskCalls(self._calls, task, self.reports.put_nowait)

    def read(self, path: str) -> str:
        with accessing(path):
            if path.startswith("/nfs"):
                self._loop.call_soon_threadsafe(self.hung.put_nowait, path)
                self.recovered.wait()
        return path

    async def abandon(self, task: TaskCalls, path: str) -> None:
        async with OwnedTasks() as owned:
            owned.start(task.run(self.read, path))
            await self.hung.get()


@pytest.fixture
async def node():
    node = Node()
    yield node
    node.recovered.set()


async def test_abandoned_calls_fill_only_their_own_queue(node):
    for number in range(THREADS_PER_QUEUE):
        await node.abandon(node.task(f"t{number}"), f"/nfs/{number}")
    with pytest.raises(HungPathError, match=r"^/nfs/0 did not respond within 0\.01s$"):
        await node.task("next").run(node.read, "/srv", seconds=0.01)
    assert "/srv" == await node.task("other", service="db").run(node.read, "/srv")
    assert "/srv" == await node.task("updated", version=2).run(node.read, "/srv")
    assert 4 == await node.task("checked").run(len, "/srv")
    node.recovered.set()
    assert "/srv" == await node.task("next").run(node.read, "/srv")


async def test_task_that_repeats_a_hung_call_takes_one_thread(node):
    task = node.task("hung")
    await node.abandon(node.task("earlier"), "/nfs/other")
    await node.abandon(task, "/nfs/own")
    for _ in range(THREADS_PER_QUEUE):
        with pytest.raises(HungPathError, match="/nfs/own"):
            await task.run(node.read, "/nfs/own", seconds=0.01)
    assert "/srv" == await node.task("replica").run(node.read, "/srv")


async def test_slow_call_is_reported_and_then_succeeds(node, monkeypatch):
    monkeypatch.setattr(path_calls, "STALL_SECONDS", 0.01)
    call = asyncio.create_task(node.task("slow").run(node.read, "/nfs/app"))
    while not (await node.reports.get()).startswith("no response from /nfs/app: "):
        pass
    node.recovered.set()
    assert "/nfs/app" == await call
    assert "" == [node.reports.get_nowait() for _ in range(node.reports.qsize())][-1]


async def test_timeout_inside_the_function_is_its_own_error(node):
    def fail():
        raise TimeoutError

    with pytest.raises(TimeoutError):
        await node.task("soft mount").run(fail)


async def test_shortage_of_threads_is_temporary_and_loses_no_slot(node, monkeypatch):
    def refuse(_):
        raise RuntimeError("can't start new thread")

    task = node.task("task")
    with monkeypatch.context() as patch:
        patch.setattr(threading.Thread, "start", refuse)
        await node.abandon(node.task("uses the spare thread"), "/nfs")
        with pytest.raises(TemporaryError, match="new thread"):
            await task.run(node.read, "/srv")
    assert "/srv" == await task.run(node.read, "/srv")


async def test_waiting_replicas_share_a_lookup_but_later_ones_repeat_it():
    started, lookups = asyncio.Queue(), []

    def start(call):
        started.put_nowait((call, outcome := Future()))
        return asyncio.wrap_future(outcome)

    def plan(user):
        return path_calls.shared("user", user, lambda: lookups.append(user) or len(lookups))

    def request(user):
        return owned.start(
            TaskCalls(calls, api.Task(service_id="web"), pytest.fail).run(plan, user)
        )

    calls = PathCalls(SystemClock(), start)
    async with OwnedTasks() as owned:
        requests = [request("www") for _ in range(10)]
        for number in range(12):
            Context().run(path_calls._execute, *await started.get())
            if number == 0:
                requests += [request("www"), request("root")]
        assert [1] * 10 + [2, 3] == await asyncio.gather(*requests)

"""A dispatcher on an in-memory store, and fake agents that call it."""

import asyncio
from collections.abc import AsyncIterator, Callable
from random import Random
from typing import Any

from swarmd import api
from swarmd.api import times
from swarmd.security.identity import WORKER, Caller
from swarmd.store import Select, Store, WriteTx
from tests.fakes.clock import FakeClock
from tests.support.objects import builders
from workers.manager.dispatcher.server import Dispatcher
from workers.manager.dispatcher.serving_clock import no_pending_calls

DOWN, READY, UNKNOWN = (
    api.NodeStatus.State.DOWN,
    api.NodeStatus.State.READY,
    api.NodeStatus.State.UNKNOWN,
)
ASSIGNED, RUNNING = api.TaskState.ASSIGNED, api.TaskState.RUNNING
COMPLETE = api.AssignmentsMessage.Type.COMPLETE
INCREMENTAL = api.AssignmentsMessage.Type.INCREMENTAL


class Context:
    """The parts of a call context that the dispatcher uses."""

    def __init__(self, node_id: str) -> None:
        self.caller = Caller(node_id, WORKER, "cluster", "10.0.0.7:4711", local=False)
        self.metadata: tuple[tuple[str, str], ...] = ()

    def invocation_metadata(self) -> tuple[tuple[str, str], ...]:
        return self.metadata


class Agent:
    """A fake agent for one node."""

    def __init__(self, dispatcher: Dispatcher, node_id: str) -> None:
        self.dispatcher = dispatcher
        self.context = Context(node_id)
        self.session_id = ""
        self.session: Any = None

    async def register(self, session_id: str = "", **description: Any) -> api.SessionMessage:
        request = api.SessionRequest(session_id=session_id)
        if description:
            request.description.CopyFrom(api.NodeDescription(**description))
        self.session = self.dispatcher.Session(request, self.context)
        message = await with_timeout(anext(self.session))
        self.session_id = message.session_id
        return message

    async def heartbeat(self) -> float:
        request = api.HeartbeatRequest(session_id=self.session_id)
        return times.seconds((await self.dispatcher.Heartbeat(request, self.context)).period)

    def assignments(self) -> Any:
        request = api.AssignmentsRequest(session_id=self.session_id)
        return self.dispatcher.Assignments(request, self.context)

    def streams(self, call: str) -> Any:
        """Open an Assignments stream or a legacy Tasks stream."""
        request = {"Assignments": api.AssignmentsRequest, "Tasks": api.TasksRequest}[call]
        return getattr(self.dispatcher, call)(request(session_id=self.session_id), self.context)

    async def report(self, *updates: tuple[api.Task, int]) -> None:
        request = api.UpdateTaskStatusRequest(session_id=self.session_id)
        for task, state in updates:
            status = api.TaskStatus(state=api.TaskState.ValueType(state), message="reported")
            request.updates.add(task_id=task.id, status=status)
        await self.dispatcher.UpdateTaskStatus(request, self.context)


class Cluster:
    """A store and its dispatcher."""

    def __init__(self, store: Store, clock: FakeClock) -> None:
        self.store = store
        self.clock = clock
        self.drain_calls = no_pending_calls  # tests replace this to simulate pending calls
        self.runner: asyncio.Task[None] | None = None
        self.make_dispatcher()

    def make_dispatcher(self, wildcard_port: int = 0) -> None:
        async def drain_calls() -> None:
            await self.drain_calls()

        self.dispatcher = Dispatcher(
            self.store,
            self.clock,
            Random(0),
            "manager",
            wildcard_port=wildcard_port,
            drain_calls=drain_calls,
        )

    async def start(self) -> None:
        self.runner = asyncio.create_task(self.dispatcher.run())
        await with_timeout(wait_running(self.dispatcher))

    async def stop(self) -> None:
        if self.runner is not None:
            self.runner.cancel()
            await asyncio.gather(self.runner, return_exceptions=True)
            self.runner = None

    async def change(self, change: Callable[[WriteTx], object]) -> None:
        await self.store.update(change)

    async def create(self, table: str, *objects: Any) -> None:
        def change(tx: WriteTx) -> None:
            for obj in objects:
                getattr(tx, table).create(obj)

        await self.store.update(change)
        await asyncio.sleep(0)  # watchers are notified after the writer resumes

    async def edit(self, table: str, object_id: str, edit: Callable[[Any], object]) -> None:
        def change(tx: WriteTx) -> None:
            copy = getattr(tx, table).copy(object_id)
            edit(copy)
            getattr(tx, table).update(copy)

        await self.store.update(change)

    def node(self, node_id: str) -> api.Node:
        stored = self.store.view().nodes.get(node_id)
        assert stored is not None
        return stored

    def task(self, task: api.Task) -> api.Task:
        stored = self.store.view().tasks.get(task.id)
        assert stored is not None
        return stored

    async def wait(self, condition: Callable[[], bool]) -> None:
        async with asyncio.timeout(60):
            async with self.store.watch(Select(api.Task), Select(api.Node)) as watcher:
                while not condition():
                    await watcher.next()

    async def advance(self, seconds: float) -> None:
        """Advance the clock in small steps, so that timers fire in order."""
        await run_pending()  # let tasks start their timers first
        for _ in range(round(seconds)):
            self.clock.advance(seconds=1)
            await run_pending()

    async def agent(self, name: str = "n1", *, state: int = UNKNOWN) -> Agent:
        """Create a node and return its agent."""
        node = builders.node(name, state=state)
        node.id = name
        node.status.ClearField("addr")
        await self.create("nodes", node)
        return Agent(self.dispatcher, name)


async def with_timeout(awaitable: Any) -> Any:
    async with asyncio.timeout(60):
        return await awaitable


async def run_pending() -> None:
    for _ in range(20):
        await asyncio.sleep(0)


def assigned(node_id: str = "n1", *, state: int = ASSIGNED, **fields: Any) -> api.Task:
    return builders.task(state=api.TaskState.ValueType(state), node_id=node_id, **fields)


def sent_task_ids(message: api.AssignmentsMessage) -> set[str]:
    return {change.assignment.task.id for change in message.changes}


def state_of(node: api.Node) -> tuple[int, str]:
    return node.status.state, node.status.message


async def drain_stream(stream: AsyncIterator[Any]) -> None:
    """Read until the stream's error is raised."""
    async with asyncio.timeout(60):
        async for _ in stream:
            pass


async def wait_running(dispatcher: Dispatcher) -> None:
    """Wait until the dispatcher accepts calls."""
    await dispatcher._running.wait()

"""A test harness with a store, the orchestrators, a fake agent and a fake clock."""

import asyncio
import itertools
from collections.abc import Callable
from contextlib import AbstractAsyncContextManager
from random import Random
from typing import Any, Self

from swarmd import api
from swarmd.api import services, tasks, times
from swarmd.store import MemoryBackend, Store, WriteTx, by
from tests.fakes.clock import FakeClock
from tests.support.objects import builders, store_helpers
from workers.manager.orchestrators.orchestrator import Orchestrator

State = api.TaskState
Behaviour = Callable[[api.Task], int]


def keep_running(task: api.Task) -> int:
    """Return the state of a task that starts successfully and keeps running."""
    return State.RUNNING


def _is_loop_idle() -> bool:
    """Return whether every other task waits for an event or for the fake clock."""
    return not asyncio.get_running_loop()._ready


class Cluster(AbstractAsyncContextManager["Cluster"]):
    """A cluster in which `settle` processes pending work and `advance` lets time pass.

    The fake agent immediately moves each task to its desired state. A task that should run gets the
    state that `behaviour` returns, and tasks in `ignores_stop` never stop.
    """

    def __init__(self, *, agent: bool = True) -> None:
        self.clock = FakeClock()
        self.store = Store(MemoryBackend(), self.clock)
        self.behaviour: Behaviour = keep_running
        self.ignores_stop: set[str] = set()
        self.max_running: dict[Any, int] = {}
        self._agent = agent
        self._seeds = itertools.count()
        self._leader: asyncio.Task[None] | None = None

    async def __aenter__(self) -> Self:
        await self.store.__aenter__()
        await self.create(builders.cluster())
        return self

    async def __aexit__(self, *error: object) -> None:
        await self.stop()
        await self.store.__aexit__(None, None, None)

    async def start_leader(self) -> None:
        """Start a new leader, replacing the current one."""
        await self.stop()
        orchestrator = Orchestrator(self.store, self.clock, Random(next(self._seeds)))
        self._leader = asyncio.create_task(orchestrator.run())
        await self.settle()

    async def stop(self) -> None:
        if self._leader is not None:
            leader, self._leader = self._leader, None
            leader.cancel()
            await asyncio.gather(leader, return_exceptions=True)

    async def create(self, *objects: Any) -> None:
        await store_helpers.add(self.store, *objects)

    async def change(self, obj: Any, edit: Callable[[Any], None]) -> Any:
        changed = await store_helpers.edit(self.store, obj, edit)
        await self.settle()
        return changed

    async def delete(self, obj: Any) -> None:
        await self.store.update(lambda tx: store_helpers.table(tx, obj).delete(obj.id))
        await self.settle()

    async def report(self, task: api.Task, state: int, seconds_ago: float = 0) -> None:
        """Report a task state as its agent would."""

        def edit(updated: api.Task) -> None:
            updated.status.state = state
            updated.status.applied_at.CopyFrom(times.timestamp(self.clock.now() - seconds_ago))

        await self.change(task, edit)

    async def update(self, service: api.Service, edit: Callable[[Any], None]) -> api.Service:
        """Update a service as the control API's UpdateService does."""

        def apply(updated: api.Service) -> None:
            updated.previous_spec.CopyFrom(updated.spec)
            updated.previous_spec_version.CopyFrom(updated.spec_version)
            updated.ClearField("update_status")
            edit(updated.spec)
            updated.spec_version.index = self.store.version + 1
            if services.is_job(updated):
                updated.job_status.job_iteration.index += 1

        return await self.change(service, apply)

    async def settle(self) -> None:
        """Run until the store stops changing, without advancing the clock."""
        quiet, version = 0, -1
        while quiet < 8:
            for _ in range(6):
                await asyncio.sleep(0)
                if _is_loop_idle():
                    break
            self._raise_if_leader_failed()
            if self._agent and await self._act_as_agent():
                continue
            if _is_loop_idle():
                return
            quiet = quiet + 1 if version == self.store.version else 0
            version = self.store.version

    async def advance(self, seconds: float) -> None:
        """Advance the clock, settling at each timer deadline along the way."""
        deadline = self.clock.monotonic() + seconds
        while True:
            await self.settle()
            due = self.clock.next_deadline
            if due is None or due > deadline:
                break
            self.clock.advance(seconds=max(0.0, due - self.clock.monotonic()))
        self.clock.advance(seconds=max(0.0, deadline - self.clock.monotonic()))
        await self.settle()

    def tasks(self, service: api.Service) -> list[api.Task]:
        """Return all tasks of a service, sorted by slot and age."""
        service_tasks = self.store.view().tasks.find(by.service(service.id))
        return sorted(
            service_tasks, key=lambda task: (task.slot, task.node_id, tasks.created(task))
        )

    def desired(self, service: api.Service) -> list[api.Task]:
        return [task for task in self.tasks(service) if tasks.is_wanted_job(task)]

    def running(self, service: api.Service) -> list[api.Task]:
        return [task for task in self.tasks(service) if tasks.is_running(task)]

    def get(self, obj: Any) -> Any:
        return store_helpers.table(self.store.view(), obj).get(obj.id)

    def _raise_if_leader_failed(self) -> None:
        if self._leader is not None and self._leader.done():
            self._leader.result()

    async def _act_as_agent(self) -> bool:
        transitions = {}
        for task in self.store.view().tasks.find():
            state = self._next_state(task)
            if state != task.status.state:
                transitions[task.id] = state
        for task_id, state in transitions.items():
            await self.store.update(self._set_state(task_id, state))
        self._count_running()
        return bool(transitions)

    def _next_state(self, task: api.Task) -> int:
        if tasks.is_terminal(task):
            return task.status.state
        if not tasks.is_wanted_job(task):
            ignores_stop = task.id in self.ignores_stop
            assigned = task.status.state >= State.ASSIGNED
            return task.status.state if ignores_stop or not assigned else State.SHUTDOWN
        if task.desired_state == State.READY:
            return max(task.status.state, State.READY)
        return self.behaviour(task)

    def _set_state(self, task_id: str, state: int) -> Callable[[WriteTx], Any]:
        def change(tx: WriteTx) -> Any:
            if tx.tasks.get(task_id) is None:
                return None  # deleted in the meantime
            updated = tx.tasks.copy(task_id)
            updated.status.state = state
            updated.status.applied_at.CopyFrom(times.timestamp(self.clock.now()))
            if not updated.node_id and state >= State.ASSIGNED:
                ready = [node.id for node in tx.nodes.find() if node.spec.availability == 0]
                updated.node_id = sorted(ready)[updated.slot % len(ready)] if ready else ""
            return tx.tasks.update(updated)

        return change

    def _count_running(self) -> None:
        counts: dict[Any, int] = {}
        for task in self.store.view().tasks.find(by.task_state(State.RUNNING)):
            key = (task.service_id, task.slot, "" if task.slot else task.node_id)
            counts[key] = counts.get(key, 0) + 1
        for key, count in counts.items():
            self.max_running[key] = max(count, self.max_running.get(key, 0))

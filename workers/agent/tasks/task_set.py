"""The tasks of this node: adopt, start, update, forget; one task manager each.

A task that is no longer assigned is marked so on disk first, then shut down and removed, then
forgotten: an agent that dies in between carries on with that.
"""

import asyncio
from collections import Counter
from collections.abc import AsyncGenerator, AsyncIterator, Collection, Iterator
from dataclasses import replace
from pathlib import Path
from random import Random
from typing import Final

from swarmd import api
from swarmd.api import restarts, tasks
from swarmd.clock import Clock, wait_event
from swarmd.csi.driver import Drivers
from swarmd.logs import fields, get_logger
from workers.agent.csi.volume_set import VolumeSet, tasks_using
from workers.agent.executors import Controller, Dependencies
from workers.agent.executors.choose import Engines
from workers.agent.executors.errors import TemporaryError
from workers.agent.networks.overlay.driver import OverlayDriver
from workers.agent.session.assignments import changes
from workers.agent.session.manager_contact import ManagerContact
from workers.agent.session.reporter import Reporter
from workers.agent.tasks.config_cache import ConfigCache
from workers.agent.tasks.dependencies import DependencySet
from workers.agent.tasks.local_restarts import LocalRestarts, same_replica
from workers.agent.tasks.start_limit import StartLimit
from workers.agent.tasks.statuses import Statuses
from workers.agent.tasks.task_db import TaskDb
from workers.agent.tasks.task_file import Record
from workers.agent.tasks.task_manager import TaskManager, TrafficRouter
from workers.agent.tasks.task_steps import Call

log = get_logger(__name__)

_MOST_BEGINNINGS: Final = 64
_START_SECONDS: Final = 5.0


class TaskSet:
    """Every task of this node. Its managers run in `run`, which ends when cancelled.

    Each task has a directory of its own below `directory`.
    """

    def __init__(
        self,
        *,
        engines: Engines,
        db: TaskDb,
        reporter: Reporter,
        directory: Path,
        clock: Clock,
        rng: Random,
        volumes: VolumeSet | None = None,
        networks: OverlayDriver | None = None,
        router: TrafficRouter | None = None,
        config_cache: ConfigCache | None = None,
        boot_time: float = 0.0,
    ) -> None:
        """Without `volumes`, this node has no plugin that mounts some; without `networks`, it is on
        none between nodes.
        """
        self._networks = networks
        self._engines = engines
        self._db = db
        self._reporter = reporter
        self._directory = directory
        self._clock = clock
        self._random = rng
        self._door = router or TrafficRouter()
        self._statuses = Statuses(db, reporter)
        self._starts = StartLimit(_MOST_BEGINNINGS, _START_SECONDS, clock)
        self._dependencies = DependencySet()
        no_plugins = VolumeSet(Drivers(()), directory.parent / "csi", clock, rng)
        self.volumes = no_plugins if volumes is None else volumes
        self._managers: dict[str, TaskManager] = {}
        self._leaving: dict[str, TaskManager] = {}
        self._again: dict[str, api.Task] = {}  # assigned again while they leave
        self._one_more = asyncio.Event()  # another one each time it was set
        self._group = asyncio.TaskGroup()
        self._config_cache = config_cache
        self._changed = asyncio.Event()  # replaced each time it is set
        # Tasks that a manager may consider stopped although they are still running.
        self._unsupervised: dict[str, TaskManager] = {}
        self.is_shutting_down = False
        self.contact = ManagerContact(clock, self._notify)
        self.restarts = LocalRestarts(
            self._managers,
            contact=self.contact,
            reporter=reporter,
            missing=self._missing,
            boot_time=boot_time,
            clock=clock,
            rng=rng,
        )

    async def run(self) -> None:
        """Take up what an earlier agent left, then look after all tasks until cancelled."""
        async with self._group:
            self._group.create_task(self._statuses.run())
            self.volumes.start(
                self._group,
                in_use=self._use_volume,
                on_change=self._retry_with_volume,
                secret=self._dependencies.secrets.get,
            )
            if self._config_cache is not None:
                self._dependencies.configs.update(self._config_cache.load())
                self._group.create_task(self._config_cache.run())
            self._adopt(self._db.records)
            if self._networks is not None:
                self._group.create_task(self._networks.run(self.live, self._retry_on_networks))
            while True:
                seconds = None if self.is_shutting_down else self.restarts.reconcile()
                await wait_event(self._changed, self._clock, seconds)

    def apply(self, message: api.AssignmentsMessage) -> None:
        """Do what a dispatcher's message says; call while `run` runs."""
        if self.is_shutting_down:
            # The manager retires each task as it stops. Saving that would keep pinned tasks from
            # resuming without a manager, and applying it would break the stop order.
            return
        found = changes(
            message,
            tasks=self._managers,
            secrets=self._dependencies.secrets,
            configs=self._dependencies.configs,
        )
        first = found.complete and not self._dependencies.is_complete
        self._dependencies.apply(found)
        self.volumes.apply(found.volumes)
        for task in found.tasks.changed.values():
            self._assign(task)
        for task_id in found.tasks.dropped:
            self._drop(task_id)
        if first:  # what an adopted task waits for is here now
            for manager in self._managers.values():
                manager.retry()
        if found.complete:
            self._unsupervised |= {
                manager.task.id: manager
                for manager in self._active()
                if not manager.should_run or restarts.local_restarts(manager.status)
            }
        self._cache_configs()
        self.contact.connected()

    def begin_shutdown(self) -> list[TaskManager]:
        """Stop applying assignments and starting tasks; return the tasks that have not exited."""
        self.is_shutting_down = True
        self._again.clear()
        for manager in self._managers.values():
            manager.freeze()
        self._notify()
        return self._active()

    async def flush(self, *, to_manager: bool) -> None:
        """Wait until all statuses are on disk and, optionally, acknowledged by a manager."""
        await self._statuses.flush()
        if to_manager:
            await self._reporter.wait_acknowledged()

    async def changes(self) -> AsyncIterator[None]:
        """Yield immediately, then whenever statuses, assignments or manager contact change."""
        while True:
            changed = self._changed
            yield
            await changed.wait()

    def managers(self) -> Collection[TaskManager]:
        """Return the managers of the assigned tasks."""
        return self._managers.values()

    def states(self) -> Counter[int]:
        """How many tasks are in each state."""
        return Counter(manager.status.state for manager in self._managers.values())

    def assigned(self) -> list[api.Task]:
        """The tasks that are assigned now."""
        return [manager.task for manager in self._managers.values()]

    def live(self) -> list[api.Task]:
        """Those that have not ended, assigned or not any more."""
        return [manager.task for manager in self._active()]

    def task_statuses(self) -> Iterator[tuple[api.Task, api.TaskStatus]]:
        """All that may still run here, with what was last seen of each."""
        for manager in (*self._managers.values(), *self._leaving.values()):
            yield manager.task, manager.status

    async def wait_assigned(self) -> None:
        """Return when one more is assigned."""
        await self._one_more.wait()

    async def output(
        self, task_id: str, options: api.LogSubscriptionOptions
    ) -> AsyncGenerator[api.LogMessage, None]:
        """A task's output; with `follow`, waits for the task. Empty for an unknown task."""
        manager = self._managers.get(task_id)
        if manager is None:
            return
        if options.follow:
            await manager.wait_prepared()
        controller = self._controller(manager.task, Call.WAIT)
        try:
            async for message in controller.logs(options):
                yield message
        finally:
            await controller.close()

    def _adopt(self, records: Collection[Record]) -> None:
        self._engines.adopt([record.task.id for record in records])
        for record in records:
            if record.assigned:
                self._reporter.update(record.task.id, record.task.status)
                self._managers[record.task.id] = self._start(record.task)
                self.restarts.adopt(self._managers[record.task.id])
            else:
                self._leave(self._start(record.task))
        if self._managers or self._leaving:
            log.info(
                "tasks adopted",
                extra=fields(assigned=len(self._managers), to_remove=len(self._leaving)),
            )

    def _assign(self, task: api.Task) -> None:
        if task.id in self._leaving:
            self._again[task.id] = task
            return
        self._db.put(task)
        manager = self._managers.get(task.id)
        if manager is not None:
            manager.update(task)
        else:
            if task.status.err.startswith(tasks.PINNED_TO):
                task.status.err = ""  # the manager's note that this node was down
                self._reporter.update(task.id, task.status)
            self._db.put_status(task.id, task.status)
            self._managers[task.id] = self._start(task)

    def _drop(self, task_id: str) -> None:
        self._again.pop(task_id, None)
        manager = self._managers.pop(task_id, None)
        if manager is not None:
            self._db.unassign(task_id)
            self._statuses.discard(task_id)
            self.restarts.discard(task_id)
            self._leave(manager)

    def _leave(self, manager: TaskManager) -> None:
        self._leaving[manager.task.id] = manager
        manager.unassign()

    def _start(self, task: api.Task) -> TaskManager:
        manager = TaskManager(
            task,
            resolve=self._controller,
            statuses=self._statuses,
            starts=self._starts,
            router=self._door,
            on_status=self._on_status,
            before_start=self._wait_until_startable,
            clock=self._clock,
            rng=self._random,
        )
        self._group.create_task(self._look_after(manager))
        self._one_more.set()
        self._one_more = asyncio.Event()
        return manager

    async def _look_after(self, manager: TaskManager) -> None:
        await manager.run()
        task_id = manager.task.id
        del self._leaving[task_id]
        self._unsupervised.pop(task_id, None)
        self._notify()
        self._db.delete(task_id)
        again = self._again.pop(task_id, None)
        if again is not None:
            self._assign(again)

    def _active(self) -> list[TaskManager]:
        managers = (*self._managers.values(), *self._leaving.values())
        return [manager for manager in managers if not manager.has_exited]

    def _notify(self) -> None:
        self._changed.set()
        self._changed = asyncio.Event()

    def _on_status(self, manager: TaskManager) -> None:
        if manager.has_exited:
            self._unsupervised.pop(manager.task.id, None)
            self.restarts.record_exit(manager)
            self._look_around()
        elif manager.started_locally:
            self._unsupervised[manager.task.id] = manager
            self._door.refresh()
        self._notify()

    async def _wait_until_startable(self, task: api.Task) -> None:
        """Keep a task from running alongside its predecessor or its replacement."""
        while self.restarts.may_have_moved(task) or any(
            same_replica(task, other.task) and other.desired_state >= api.TaskState.SHUTDOWN
            for other in self._unsupervised.values()
        ):
            await self._changed.wait()

    def _missing(self, task: api.Task) -> str:
        """Describe what the task needs to start that only a manager can provide."""
        missing = self._dependencies.missing(task)
        try:
            self.volumes.for_task(task)
        except TemporaryError:
            missing += [f"volume {volume.source}" for volume in task.volumes]
        return ", ".join(missing)

    def _cache_configs(self) -> None:
        if self._config_cache is None:
            return
        configs = self._dependencies.configs
        self._config_cache.replace(
            configs[reference.config_id]
            for task in (self.assigned() if configs else ())
            for reference in task.spec.container.configs
            if reference.config_id in configs and tasks.cannot_move(task)
        )

    def _use_volume(self, volume_id: str) -> bool:
        """Whether a task of this node has it and has not ended, assigned or not any more."""
        return bool(tasks_using(self.live(), volume_id))

    def _retry_with_volume(self, volume_id: str) -> None:
        for task in tasks_using(self.assigned(), volume_id):
            self._managers[task.id].retry()

    def _look_around(self) -> None:
        """A task has ended: perhaps its ports and networks are not needed any more."""
        self._door.refresh()
        if self._networks is not None:
            self._networks.wake()

    def _retry_on_networks(self) -> None:
        for manager in self._managers.values():
            if manager.task.networks:
                manager.retry()

    def _controller(self, task: api.Task, call: Call) -> Controller:
        """Only a task that is yet to be prepared needs what it depends on."""
        needed = call is Call.PREPARE
        dependencies = Dependencies()
        if needed:
            dependencies = replace(
                self._dependencies.for_task(task),
                volumes=self.volumes.for_task(task),
                networks=self._networks.task_networks(task) if self._networks else (),
            )
        return self._engines.controller(task, dependencies, self._directory / task.id)

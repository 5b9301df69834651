"""The set of tasks on this node, each driven by a `TaskManager`.

An unassigned task is first marked in the database, then shut down and removed, and only then
deleted from the database. If the agent crashes in between, the next one completes the removal.
"""

import asyncio
from collections import ChainMap, defaultdict
from collections.abc import AsyncGenerator, AsyncIterator, Awaitable, Callable, Collection, Iterator
from dataclasses import replace
from functools import partial
from pathlib import Path
from random import Random
from typing import Any, Final

from swarmd import api
from swarmd.api import tasks
from swarmd.api.conditions import TaskCondition
from swarmd.api.task_labels import TaskLabel
from swarmd.common.clock import Clock
from swarmd.common.concurrency import Changes, wait_event
from swarmd.common.logs import fields, get_logger
from swarmd.features.csi.driver import Drivers
from swarmd.state.task_dirs import TaskDirs
from swarmd.state.task_file import Record
from workers.agent.artifacts.cache import ArtifactCache
from workers.agent.executors import Controller, Dependencies
from workers.agent.executors.choose import Engines
from workers.agent.executors.errors import TemporaryError
from workers.agent.leases.holder import Guard, LeaseHolder
from workers.agent.networks.overlay.driver import OverlayDriver
from workers.agent.networks.router import TrafficRouter
from workers.agent.session.assignments import changes
from workers.agent.session.manager_contact import ManagerContact
from workers.agent.session.reporter import Reporter
from workers.agent.tasks import boots
from workers.agent.tasks.adoption import Adoption
from workers.agent.tasks.cleanup import Cleanup
from workers.agent.tasks.config_cache import ConfigCache
from workers.agent.tasks.csi.volume_set import VolumeSet, tasks_using
from workers.agent.tasks.dependencies import DependencySet
from workers.agent.tasks.gates import Gates
from workers.agent.tasks.handover import Peer
from workers.agent.tasks.local_restarts import LocalRestarts
from workers.agent.tasks.outages import Outages
from workers.agent.tasks.probes import Prober
from workers.agent.tasks.start_conditions import StartConditions, is_local_boot_job
from workers.agent.tasks.start_limit import StartLimit
from workers.agent.tasks.statuses import Statuses
from workers.agent.tasks.task_db import TaskDb
from workers.agent.tasks.task_manager import TaskContext, TaskManager
from workers.agent.tasks.task_steps import Call
from workers.common.resumption import may_resume

log = get_logger(__name__)

_MAX_CONCURRENT_STARTS: Final = 64
_START_SLOT_SECONDS: Final = 5.0


class TaskSet:
    """All tasks on this node."""

    def __init__(
        self,
        *,
        engines: Engines,
        db: TaskDb,
        reporter: Reporter,
        dirs: TaskDirs,
        clock: Clock,
        rng: Random,
        volumes: VolumeSet | None = None,
        networks: OverlayDriver | None = None,
        router: TrafficRouter | None = None,
        retain_logs: Callable[[api.Task, Controller, Path], Awaitable[None]] | None = None,
        artifacts: ArtifactCache | None = None,
        config_cache: ConfigCache | None = None,
        boot: boots.Boot | None = None,
        is_alone: bool = False,
        guard: Guard | None = None,
        prober: Prober | None = None,
        observe: Callable[[api.Task, api.TaskStatus], None] = lambda *_: None,
        outages: Outages | None = None,
    ) -> None:
        """Initialize the set. Omit `volumes` or `networks` to disable CSI or overlay networks."""
        self._observe = observe
        self._outages = outages
        self._networks = networks
        self._artifacts = artifacts
        self._engines = engines
        self._db = db
        self._reporter = reporter
        self._directory = dirs.disk.tasks
        self._clock = clock
        self._router = router or TrafficRouter()
        self._retain_logs = retain_logs
        self._boot = boot or boots.Boot()
        self._statuses = Statuses(db, reporter, self._boot)
        self._dependencies = DependencySet()
        no_plugins = VolumeSet(Drivers(()), dirs.disk.volumes, clock, rng)
        self.volumes = no_plugins if volumes is None else volumes
        self._managers: dict[str, TaskManager] = {}
        self._removing: dict[str, TaskManager] = {}
        self._reassigned: dict[str, api.Task] = {}  # assigned again during their removal
        self._by_slot: defaultdict[tuple[str, int], list[TaskManager]] = defaultdict(list)
        self._starting: set[str] = set()
        self._task_added = Changes()
        self._group = asyncio.TaskGroup()
        self._config_cache = config_cache
        self._changed = Changes()
        self.is_shutting_down = False
        self.contact = ManagerContact(clock, self._notify)
        self.gates = Gates(dirs.disk, clock)
        self.leases = LeaseHolder(guard, self._retry, clock)
        self.restarts = LocalRestarts(
            self._managers,
            contact=self.contact,
            reporter=reporter,
            missing=self._missing,
            save=db.put,
            boot=self._boot,
            is_alone=is_alone,
            clock=clock,
            rng=rng,
        )
        self._adoption = Adoption(
            db=db,
            reporter=reporter,
            boot=self._boot,
            leases=self.leases,
            gates=self.gates,
            outages=outages,
        )
        self._start_conditions = StartConditions(
            self._managers,
            assign=self._assign,
            changed=self._changed,
            contact=self.contact,
            restarts=self.restarts,
            gates=self.gates,
            leases=self.leases,
            networks=networks,
            clock=clock,
        )
        self._context = TaskContext(
            clock=clock,
            rng=rng,
            statuses=self._statuses,
            starts=StartLimit(_MAX_CONCURRENT_STARTS, _START_SLOT_SECONDS, clock),
            router=self._router,
            prober=prober or Prober(),
            resolve=self._controller,
            find_peers=self._find_peers,
            secret_values=self._dependencies.secret_values,
            has_lease_lapsed=self.leases.has_lapsed,
            has_stack_stopped=self.gates.has_stopped,
            before_prepare=self.gates.require_open,
            before_start=self._start_conditions.wait,
            on_status=self._on_status,
            before_remove=self._before_remove,
        )
        self._cleanup = Cleanup(
            self._all_managers,
            knows_all_tasks=self._knows_all_tasks,
            changed=self._changed,
            contact=self.contact,
            engines=engines,
            dirs=dirs,
            clock=clock,
        )

    async def run(self) -> None:
        """Adopt the previous agent's tasks, then manage all tasks until cancelled."""
        async with self._group:
            self._group.create_task(self._statuses.run())
            self.volumes.start(
                self._group,
                in_use=self._is_volume_in_use,
                on_change=self._retry_with_volume,
                secret=self._dependencies.secrets.get,
            )
            if self._config_cache is not None:
                self._dependencies.configs.update(self._config_cache.load())
                self._group.create_task(self._config_cache.run())
            self._adopt(self._db.records)
            self._group.create_task(self.gates.run())
            self._group.create_task(self._cleanup.run())
            self._group.create_task(self.leases.keep_guard_running(self._expire_lease))
            if self._networks is not None:
                self._group.create_task(self._networks.run(self.live, self._retry_on_networks))
            while True:
                self._start_conditions.end_unseen_waits()
                seconds = None if self.is_shutting_down else self.restarts.reconcile()
                await wait_event(self._changed.next, self._clock, seconds)

    def apply(self, message: api.AssignmentsMessage) -> None:
        """Apply an assignments message. `run` must be active."""
        if self.is_shutting_down:
            # The manager retires each task as it stops. Saving that would keep pinned tasks from
            # resuming without a manager, and applying it would break the stop order.
            return
        update = changes(
            message,
            tasks=ChainMap[str, Any](self._managers, self._reassigned),
            secrets=self._dependencies.secrets,
            configs=self._dependencies.configs,
        )
        is_first = update.complete and not self._dependencies.is_complete
        self._dependencies.apply(update)
        self.volumes.apply(update.volumes)
        for task in update.tasks.changed.values():
            self._assign(task)
        for task_id in update.tasks.dropped:
            self._drop(task_id)
        if is_first:  # Adopted tasks may have been waiting for these dependencies.
            for manager in self._managers.values():
                manager.retry()
        if update.complete:
            self._start_conditions.find_unsupervised(self._active())
        self._cache_configs()
        self.contact.connected()

    def missing_payloads(self) -> set[str]:
        """Return the IDs of the secrets and configs that tasks lack in order to resume."""
        needed = {
            payload_id
            for task in filter(may_resume, self.assigned())
            if tasks.is_wanted_job(task) or TaskLabel.AWAITS_BOOT.read(task)
            for payload_id in tasks.payload_ids(task)
        }
        return needed.difference(self._dependencies.secrets, self._dependencies.configs)

    def add_payloads(
        self, secrets: Collection[api.Secret], configs: Collection[api.Config]
    ) -> None:
        """Use these secrets and configs until the first assignments arrive."""
        if not self._dependencies.is_complete:
            self._dependencies.secrets.update((secret.id, secret) for secret in secrets)
            self._dependencies.configs.update((config.id, config) for config in configs)
            for manager in self._managers.values():
                manager.retry()

    def begin_shutdown(self) -> list[TaskManager]:
        """Stop applying assignments and starting tasks; return the tasks that have not exited."""
        self.is_shutting_down = True
        self._reassigned.clear()
        for manager in self._managers.values():
            manager.freeze()
        self._notify()
        return self._active()

    async def flush(self, *, to_manager: bool) -> None:
        """Wait until all statuses are on disk and, optionally, acknowledged by a manager."""
        await self._statuses.flush()
        if to_manager:
            await self._reporter.wait_acknowledged()

    def changes(self) -> AsyncIterator[None]:
        """Yield immediately, then whenever statuses, assignments or manager contact change."""
        return aiter(self._changed)

    def managers(self) -> Collection[TaskManager]:
        """Return the managers of the assigned tasks."""
        return self._managers.values()

    @property
    def starting_count(self) -> int:
        """The number of tasks that should run, and have not got that far."""
        return len(self._starting)

    def assigned(self) -> list[api.Task]:
        """Return the currently assigned tasks."""
        return [manager.task for manager in self._managers.values()]

    def known(self) -> list[api.Task]:
        """Return the assigned tasks and those that are being removed."""
        return [task for task, _ in self.task_statuses()]

    def live(self) -> list[api.Task]:
        """Return the tasks that have not exited, including those being removed."""
        return [manager.task for manager in self._active()]

    def task_statuses(self) -> Iterator[tuple[api.Task, api.TaskStatus]]:
        """Yield each task with its latest status, including those being removed."""
        for manager in self._all_managers():
            yield manager.task, manager.status

    async def wait_assigned(self) -> None:
        """Wait until another task is assigned."""
        await self._task_added.next.wait()

    async def output(
        self, task_id: str, options: api.LogSubscriptionOptions
    ) -> AsyncGenerator[api.LogMessage, None]:
        """Stream a task's output, if it is known. With `follow`, wait until it is prepared."""
        manager = self._managers.get(task_id) or self._removing.get(task_id)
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
        for record in records:
            self._adoption.adopt_record(record)
            if record.assigned:
                self._managers[record.task.id] = self._start(record.task)
                self.restarts.adopt(self._managers[record.task.id])
            else:
                self._begin_removal(self._start(record.task))
        if self._managers or self._removing:
            log.info(
                "tasks adopted",
                extra=fields(assigned=len(self._managers), to_remove=len(self._removing)),
            )

    def _assign(self, task: api.Task) -> None:
        if task.id in self._removing:
            self._reassigned[task.id] = task
            return
        manager = self._managers.get(task.id)
        if manager is not None and is_local_boot_job(manager) and TaskLabel.AWAITS_BOOT.read(task):
            task = boots.for_local_run(task)  # stopping it would make it run twice
        self._db.put(task)
        if manager is not None:
            manager.update(task)
            self._track_start(manager)
            if tasks.has_started(task) and TaskCondition.DATA_WAIT.holds(manager.status):
                manager.start_locally()  # An earlier agent has restarted it.
                self._start_conditions.add_unsupervised(manager)
            self._refresh_routes(task)
        else:
            self._adoption.adopt_assignment(task)
            self._managers[task.id] = self._start(task)

    def _drop(self, task_id: str) -> None:
        self._reassigned.pop(task_id, None)
        manager = self._managers.pop(task_id, None)
        if manager is not None:
            self._db.unassign(task_id)
            self._statuses.discard(task_id)
            self.restarts.discard(task_id)
            self._begin_removal(manager)

    def _begin_removal(self, manager: TaskManager) -> None:
        self._removing[manager.task.id] = manager
        manager.unassign()

    def _start(self, task: api.Task) -> TaskManager:
        missed_end = self._outages.missed_ends.pop(task.id, None) if self._outages else None
        manager = TaskManager(task, self._context, missed_end)
        self._by_slot[task.service_id, task.slot].append(manager)
        self._group.create_task(self._run_manager(manager))
        self._task_added.notify()
        self._observe(task, manager.status)
        self._track_start(manager)
        self._refresh_routes(task)
        return manager

    async def _run_manager(self, manager: TaskManager) -> None:
        await manager.run()
        task_id = manager.task.id
        self._cleanup.remove_volatile_files(task_id)
        del self._removing[task_id]
        self._starting.discard(task_id)
        slot = manager.task.service_id, manager.task.slot
        self._by_slot[slot].remove(manager)
        if not self._by_slot[slot]:
            del self._by_slot[slot]
        self.leases.release(task_id)
        self._start_conditions.discard(task_id)
        self._notify()
        self._refresh_routes(manager.task)
        self._db.delete(task_id)
        reassigned = self._reassigned.pop(task_id, None)
        if reassigned is not None:
            self._assign(reassigned)

    def _all_managers(self) -> list[TaskManager]:
        return [*self._managers.values(), *self._removing.values()]

    def _active(self) -> list[TaskManager]:
        return [manager for manager in self._all_managers() if not manager.has_exited]

    def _knows_all_tasks(self) -> bool:
        """Return whether no task can be missing. After a lost database, a manager lists them."""
        return not self._db.was_lost or self._dependencies.is_complete

    def _notify(self) -> None:
        self._changed.notify()

    def _track_start(self, manager: TaskManager) -> None:
        self.gates.observe(manager)
        if manager.is_starting:
            self._starting.add(manager.task.id)
        else:
            self._starting.discard(manager.task.id)

    def _on_status(self, manager: TaskManager) -> None:
        self._observe(manager.task, manager.status)
        self._track_start(manager)
        if manager.has_exited:
            self._start_conditions.discard(manager.task.id)
            self.leases.release(manager.task.id)
            self.restarts.record_exit(manager)
            if self._outages is not None:
                self._outages.observe_exit(manager.snapshot())
            if self._networks is not None and _uses_networking(manager.task):
                self._networks.wake()
        elif manager.state.started_locally:
            self._start_conditions.add_unsupervised(manager)
        self._refresh_routes(manager.task)
        self._notify()

    def _find_peers(self, task: api.Task, *, all_slots: bool) -> Iterator[Peer]:
        if all_slots:
            managers = self._all_managers()
        else:
            in_slot = self._by_slot[task.service_id, task.slot]
            managers = [other for other in in_slot if not other.state.stop_reason]
        for other in managers if tasks.belongs_to_service(task) else ():
            is_peer = other.task.service_id == task.service_id and other.task.id != task.id
            if is_peer and other.state.is_started:
                yield Peer(other.task, other.processes)

    def _find_task(self, task_id: str) -> api.Task | None:
        manager = self._managers.get(task_id) or self._removing.get(task_id)
        return manager.task if manager else None

    def _retry(self, task_id: str) -> None:
        if manager := self._managers.get(task_id):
            manager.retry()

    def _expire_lease(self, task_id: str) -> None:
        if manager := self._managers.get(task_id):
            manager.expire_lease()

    def _report_delay(self, task_id: str, error: str) -> None:
        if manager := self._managers.get(task_id):
            manager.report_delay(error)

    async def _before_remove(self, task: api.Task, controller: Controller) -> None:
        if self._retain_logs is not None:
            await self._retain_logs(task, controller, self._directory / task.id)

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
            if reference.config_id in configs and may_resume(task)
        )

    def _is_volume_in_use(self, volume_id: str) -> bool:
        """Return whether any live task uses the volume."""
        return bool(tasks_using(self.live(), volume_id))

    def _retry_with_volume(self, volume_id: str) -> None:
        for task in tasks_using(self.assigned(), volume_id):
            self._managers[task.id].retry()

    def _refresh_routes(self, task: api.Task) -> None:
        if _uses_networking(task):
            self._router.refresh()

    def _retry_on_networks(self) -> None:
        for manager in self._managers.values():
            if manager.task.networks:
                manager.retry()

    def _controller(self, task: api.Task, call: Call) -> Controller:
        """Create a controller. Dependencies are resolved only if the task must be prepared."""
        needed = call is Call.PREPARE
        dependencies = Dependencies(artifacts=self._artifacts)
        if needed:
            dependencies = replace(
                self._dependencies.for_task(task),
                volumes=self.volumes.for_task(task),
                artifacts=self._artifacts,
                networks=self._networks.task_networks(task) if self._networks else (),
            )
        if self._networks is not None:
            update_filter = partial(self._networks.update_filter, task)
            dependencies = replace(dependencies, update_filter=update_filter)
        report_delay = partial(self._report_delay, task.id)
        dependencies = replace(dependencies, find_task=self._find_task, report_delay=report_delay)
        return self._engines.controller(task, dependencies, self._directory / task.id)


def _uses_networking(task: api.Task) -> bool:
    return bool(task.networks or task.endpoint.ports)

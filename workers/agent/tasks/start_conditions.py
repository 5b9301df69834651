"""Keep a task from running alongside its predecessor or replacement, or without its isolation."""

from collections.abc import Callable, Iterable, Mapping
from typing import Final

from swarmd import api
from swarmd.api import conditions, tasks
from swarmd.api.conditions import TaskCondition
from swarmd.api.task_labels import TaskLabel
from swarmd.common.clock import Clock
from swarmd.common.concurrency import Changes, wait_event
from swarmd.common.logs import fields, get_logger
from swarmd.rules.lifecycle.dependencies import Condition
from swarmd.rules.settings import options
from workers.agent.leases.holder import LeaseHolder
from workers.agent.networks.overlay.driver import OverlayDriver
from workers.agent.session.manager_contact import ManagerContact
from workers.agent.tasks.gates import Gates
from workers.agent.tasks.local_restarts import LocalRestarts, same_replica
from workers.agent.tasks.task_manager import TaskManager

log = get_logger(__name__)

_RECHECK_SECONDS: Final = 1.0
_SURPLUS_SECONDS: Final = 5.0  # once a task runs, its manager has this long to stop a duplicate


class StartConditions:
    """The conditions that a prepared task waits for."""

    def __init__(
        self,
        managers: Mapping[str, TaskManager],
        *,
        assign: Callable[[api.Task], None],
        changed: Changes,
        contact: ManagerContact,
        restarts: LocalRestarts,
        gates: Gates,
        leases: LeaseHolder,
        networks: OverlayDriver | None,
        clock: Clock,
    ) -> None:
        """Initialize the conditions. `managers` is the live mapping of the assigned tasks."""
        self._managers = managers
        self._assign = assign
        self._changed = changed
        self._contact = contact
        self._restarts = restarts
        self._gates = gates
        self._leases = leases
        self._networks = networks
        self._clock = clock
        self._unsupervised: dict[str, TaskManager] = {}

    async def wait(self, starting: TaskManager) -> None:
        """Wait until the task may start."""
        task = starting.task
        while (
            self._restarts.needs_confirmation(task)
            or self._contact.is_removed
            or self._awaits_local_boot_job(task)
            or self._awaits_unsupervised_task(task)
        ):
            await wait_event(self._changed.next, self._clock, _RECHECK_SECONDS)
        await self._gates.wait_turn(starting)
        if self._networks is not None:
            self._networks.require_isolation(task)
        if (manager := self._managers.get(task.id)) and self._contact.is_connected:
            self._stop_lock_holder(manager)
        await self._leases.acquire(task)

    def add_unsupervised(self, manager: TaskManager) -> None:
        """Record a task that a manager may consider stopped although it is still running."""
        self._unsupervised[manager.task.id] = manager

    def find_unsupervised(self, active: Iterable[TaskManager]) -> None:
        """Record the unsupervised tasks after a manager has sent all assignments."""
        for manager in active:
            if not manager.should_run or conditions.local_restarts(manager.status):
                self.add_unsupervised(manager)

    def discard(self, task_id: str) -> None:
        """Forget a task that has exited or was removed."""
        self._unsupervised.pop(task_id, None)

    def end_unseen_waits(self) -> None:
        """End the local restarts that wait for their data, which a manager would see as running."""
        if not self._contact.is_connected:
            return
        for manager in list(self._unsupervised.values()):
            if TaskCondition.DATA_WAIT.holds(manager.status):
                manager.interrupt()

    def _awaits_unsupervised_task(self, task: api.Task) -> bool:
        """Return whether another task of the replica has yet to stop."""
        return any(
            same_replica(task, other.task)
            and other.state.desired >= api.TaskState.SHUTDOWN
            and not other.state.is_replaceable
            for other in self._unsupervised.values()
        )

    def _awaits_local_boot_job(self, task: api.Task) -> bool:
        """Return whether a dependency still runs, although a manager considers it finished."""
        depends_on = options.of_task(task).depends_on
        return Condition.COMPLETED in depends_on.values() and any(
            depends_on.get(other.task.service_annotations.name) is Condition.COMPLETED
            for other in filter(is_local_boot_job, self._managers.values())
        )

    def _stop_lock_holder(self, waiting: TaskManager) -> None:
        """Stop a replica's old task if its manager waits for the new one, which needs its lock.

        Docker's managers do not know of the lock, and follow a start-first order.
        """
        holder = self._managers.get(TaskCondition.DATA_LOCKED.detail(waiting.status))
        if holder is None or not same_replica(waiting.task, holder.task):
            return
        old = holder.snapshot()
        is_kept = tasks.is_wanted(old) and holder.status_age >= _SURPLUS_SECONDS
        if is_kept and tasks.is_running(old) and not waiting.state.started_locally:
            log.info("stopping a task for its replacement", extra=fields(task=tasks.name(old)))
            old.desired_state = api.TaskState.SHUTDOWN
            self._assign(old)


def is_local_boot_job(manager: TaskManager) -> bool:
    """Return whether the task is a job that this node started at boot, and that still runs."""
    task = manager.task
    is_active = manager.is_starting or not manager.has_exited
    return is_active and tasks.belongs_to_job(task) and TaskLabel.AWAITS_BOOT.read(task)

"""Apply the restart policy on this node if no manager does.

Every exit is saved and reported as usual. A manager responds by setting the task's desired state
to SHUTDOWN and creating a replacement. If that response does not arrive, the agent withdraws the
exit status and runs the task again under the same ID. After the outage there are two cases:

- The manager never stored the exit. The task is still RUNNING there, with a new restart count.
- The manager stored the exit or moved the task. Its assignments stop the local run.

A manager can also fail while a replacement is waiting for its restart delay in desired state READY.
The agent then starts that replacement.

After a boot without a manager, the agent starts the tasks that `may_resume` allows, including the
exited ones that have `swarmd.run-at-boot`. The only node of a cluster starts all of them.

None of this applies to at-most-one tasks, which only a manager may start.
"""

from collections.abc import Callable, Iterable, Mapping
from dataclasses import dataclass, field
from random import Random
from typing import Final

from swarmd import api
from swarmd.api import conditions, tasks, times
from swarmd.api.task_labels import TaskLabel
from swarmd.common.clock import Clock
from swarmd.common.logs import fields, get_logger
from swarmd.rules import defaults
from swarmd.rules.lifecycle import node_loss, task_restarts
from swarmd.rules.lifecycle.dependencies import Condition, describe_unmet
from swarmd.rules.replicas import failures as task_failures
from swarmd.rules.scheduling import mobility
from swarmd.rules.settings import options
from workers.agent.session.manager_contact import ManagerContact
from workers.agent.session.reporter import Reporter
from workers.agent.tasks import boots
from workers.agent.tasks.task_manager import TaskManager
from workers.common.resumption import may_resume

log = get_logger(__name__)

REPORT_TIMEOUT_SECONDS: Final = 3.0
"""How long a connected manager has to acknowledge an exit. It may be hung or partitioned."""
DECISION_TIMEOUT_SECONDS: Final = 15.0
"""How long it has to act on an acknowledged exit. It may lack quorum or disk space."""

_REPLACEMENT_OUTAGE_SECONDS: Final = 5.0  # a manager restart must not cut its backoff short
_BOOT_OUTAGE_SECONDS: Final = 25.0  # a manager that is only slow would replace the resumed tasks
_DEPENDENCY_TIMEOUT_SECONDS: Final = 30.0
_SAME_COMMIT_SECONDS: Final = 1.0
_ADOPTION_SECONDS: Final = 1.0  # for the engines to report which dependencies the boot stopped
_EXEC_SECONDS: Final = 2.0
_POLL_SECONDS: Final = 0.25


@dataclass(slots=True)
class _History:
    """The earlier local restarts of one task."""

    attempt_times: list[float] = field(default_factory=list)
    failures: int | None = None
    last_delay: float = 0.0
    last_failure: task_failures.Failure | None = None


@dataclass(slots=True)
class _Exit:
    """An exit after which the policy requires a restart. Times are monotonic."""

    noticed_at: float
    restart_at: float
    is_interruption: bool
    is_boot_run: bool = False
    blocked_by: str = ""


class LocalRestarts:
    """Decides when to restart each of the assigned tasks in `managers`.

    `missing` describes the secrets, configs and volumes that a task lacks, if any. `is_alone` means
    that the cluster has no other node. `save` stores a changed assignment.
    """

    def __init__(
        self,
        managers: Mapping[str, TaskManager],
        *,
        contact: ManagerContact,
        reporter: Reporter,
        missing: Callable[[api.Task], str],
        save: Callable[[api.Task], None],
        boot: boots.Boot,
        is_alone: bool = False,
        clock: Clock,
        rng: Random,
    ) -> None:
        self._managers = managers
        self._contact = contact
        self._reporter = reporter
        self._missing = missing
        self._save = save
        self._boot = boot
        self._is_alone = is_alone
        self._clock = clock
        self._rng = rng
        self.expects_payloads = False
        """Whether this node's manager has yet to supply secrets from its copy of the store."""
        self._exits: dict[str, _Exit] = {}
        self._histories: dict[str, _History] = {}
        self._from_previous_boot: set[str] = set()

    def adopt(self, manager: TaskManager) -> None:
        """Take over a task from the previous agent process."""
        recorded_at = times.seconds(manager.status.timestamp)
        # For a RUNNING task, the engine's state is more reliable than the timestamp.
        is_running = manager.status.state == api.TaskState.RUNNING and not manager.state.stop_reason
        if self._boot.follows(manager.status) and not is_running:
            self._from_previous_boot.add(manager.task.id)
        if _is_due_at_boot(manager):
            now = self._clock.monotonic()
            self._exits[manager.task.id] = _Exit(
                now, now + _ADOPTION_SECONDS, is_interruption=True, is_boot_run=True
            )
            return
        if count := conditions.local_restarts(manager.status):
            # Their times are not saved, so assume the latest possible.
            count = min(count, manager.task.spec.restart.max_attempts)
            self._histories[manager.task.id] = _History([recorded_at] * count)
        if manager.has_exited:
            self.record_exit(manager)

    def record_exit(self, manager: TaskManager) -> None:
        """Schedule a restart of a task that has exited, if its policy requires one."""
        if not manager.should_run or node_loss.lease_seconds(manager.task):
            return
        task = manager.snapshot()
        is_local = mobility.cannot_move(task) or TaskLabel.AWAITS_BOOT.read(task)
        if tasks.belongs_to_job(task) and not is_local:
            return  # another node may already have completed it
        history = self._histories.setdefault(task.id, _History())
        if task_failures.has_failed(task):
            history.last_failure = task_failures.last(task)
        if not task_restarts.should_restart(task, _attempts(task, history)):
            return
        is_interruption = tasks.was_interrupted(task)
        if is_interruption and not manager.state.started_locally:
            self._from_previous_boot.add(task.id)
            delay = 0.0
        else:
            delay = self._next_delay(task, history, manager.uptime)
        now = self._clock.monotonic()
        restart_at = now + delay - manager.status_age
        self._exits[task.id] = _Exit(now, restart_at, is_interruption)

    def discard(self, task_id: str) -> None:
        self._exits.pop(task_id, None)
        self._histories.pop(task_id, None)
        self._from_previous_boot.discard(task_id)

    def needs_confirmation(self, task: api.Task) -> bool:
        """Return whether the task must wait, because a manager may move or replace it."""
        if task.id not in self._from_previous_boot or self._contact.has_connected:
            return False
        if TaskLabel.RUNS_ONCE.is_set(task):
            return True  # A manager may have given its run to another task.
        if mobility.cannot_move(task):
            return self._expects_own_manager()
        return self._expects_manager() or not (self._is_alone or may_resume(task))

    def _expects_manager(self) -> bool:
        return not (self._contact.is_given_up or self._contact.is_outage(_BOOT_OUTAGE_SECONDS))

    def _expects_own_manager(self) -> bool:
        return self._is_alone and self._expects_manager()

    def snapshot(self, manager: TaskManager) -> api.Task:
        """Return a task, with the failures that a manager would have recorded in its place."""
        task = manager.snapshot()
        history = self._histories.get(task.id)
        if history and history.last_failure and conditions.local_restarts(task.status):
            task.past.last_failure.CopyFrom(history.last_failure)
            TaskLabel.RESTART_FAILURES.write(task, history.failures or 0)
            TaskLabel.UPTIME.write(task, manager.uptime)
        return task

    def waiting(self) -> list[str]:
        """Describe each overdue restart and what it is waiting for."""
        return sorted(
            f"{_replica_name(self._managers[task_id].task)} {pending.blocked_by}"
            for task_id, pending in self._exits.items()
            if pending.blocked_by
        )

    def reconcile(self) -> float | None:
        """Start the tasks that are due; return the seconds until the next check, if any."""
        if self._contact.is_rejected:
            for pending in self._exits.values() if self._contact.is_removed else ():
                pending.blocked_by = "is not restarted, because this node was removed"
            return None
        waits = []
        if not self._contact.is_connected and self._start_replacements():
            waits.append(_POLL_SECONDS)
        for task_id, pending in list(self._exits.items()):
            manager = self._managers[task_id]
            remaining = pending.restart_at - self._clock.monotonic()
            if not (_is_due_at_boot(manager) if pending.is_boot_run else manager.should_run):
                del self._exits[task_id]
            elif remaining > 0:
                waits.append(max(remaining, _POLL_SECONDS))
            elif not self._try_restart(manager, pending):
                waits.append(_POLL_SECONDS)
        return min(waits, default=None)

    def _next_delay(self, task: api.Task, history: _History, uptime: float) -> float:
        previous = history.failures
        if previous is None:  # continue the manager's backoff
            previous = TaskLabel.RESTART_FAILURES.read(task)
        failures = task_restarts.count_failures(task, previous, uptime, history.last_delay)
        delay = task_restarts.delay(task, failures, uptime, self._rng)
        if uptime < _POLL_SECONDS:
            delay = max(delay, _POLL_SECONDS)  # no round trip to a manager slows this loop down
        history.failures, history.last_delay = failures, delay
        return delay

    def _try_restart(self, manager: TaskManager, pending: _Exit) -> bool:
        task = manager.task
        if not self._is_manager_overdue(task, pending):
            return False
        if self.needs_confirmation(task):
            pending.noticed_at = self._clock.monotonic()  # The wait for dependencies follows.
        blocked_by = self._obstacle(task, pending)
        if blocked_by:
            if blocked_by != pending.blocked_by:
                details = fields(task=tasks.name(task), reason=blocked_by)
                log.warning("cannot restart task yet", extra=details)
            pending.blocked_by = blocked_by
            return False
        del self._exits[task.id]
        if task.spec.restart.max_attempts and not pending.is_interruption:
            attempt_times = self._histories[task.id].attempt_times
            attempt_times.append(self._clock.now())
            del attempt_times[: -task.spec.restart.max_attempts]
        details = fields(task=tasks.name(task), reason=manager.status.err or "exited")
        log.info("restarting task without a manager", extra=details)
        if pending.is_boot_run:
            manager.start_over(boots.for_local_run(task))
            self._save(manager.task)
        else:
            manager.restart(is_attempt=not pending.is_interruption)
        return True

    def _is_manager_overdue(self, task: api.Task, pending: _Exit) -> bool:
        contact = self._contact
        if not contact.is_connected:
            return contact.is_outage()
        if task.desired_state == api.TaskState.READY or pending.is_boot_run:
            return False  # the manager is holding this run back
        is_acknowledged = self._reporter.is_acknowledged(task.id)
        timeout = DECISION_TIMEOUT_SECONDS if is_acknowledged else REPORT_TIMEOUT_SECONDS
        return self._clock.monotonic() >= max(pending.noticed_at, contact.connected_at) + timeout

    def _obstacle(self, task: api.Task, pending: _Exit) -> str:
        if (pending.is_boot_run or self.needs_confirmation(task)) and self._expects_own_manager():
            return "is waiting for swarmd to start"
        if reason := self._why_manager_is_needed(task, pending):
            return reason
        is_recent = self._clock.monotonic() - pending.noticed_at < _DEPENDENCY_TIMEOUT_SECONDS
        depends_on = self._needed_to_resume(task) if pending.is_interruption else {}
        for other in self._managers.values() if depends_on else ():
            name = other.task.service_annotations.name
            if (condition := depends_on.get(name)) is None:
                continue
            if boots.runs_at_boot(other.task):
                if self._has_boot_run_ahead(other, condition):
                    return describe_unmet({name: condition})
            elif is_recent and (self._is_starting(other) or self._awaits_payloads(other.task)):
                return f"is waiting for {name} to start"
        return ""

    def _needed_to_resume(self, task: api.Task) -> Mapping[str, Condition]:
        """Return the dependencies, and those of the migrations, which do not run again."""
        needed = dict(options.of_task(task).depends_on)
        queue = list(needed)
        for name in (name for name in queue if needed[name] is Condition.COMPLETED):
            for other in self._managers.values():
                if other.task.service_annotations.name == name:
                    indirect = options.of_task(other.task).depends_on
                    queue += indirect.keys() - needed.keys()
                    needed = {**indirect, **needed}
        return needed

    def _why_manager_is_needed(self, task: api.Task, pending: _Exit) -> str:
        if self.needs_confirmation(task):
            if may_resume(task):
                return "is waiting up to 30 seconds for a manager"
            return "needs a manager because it may have been moved to another node"
        if missing := self._missing(task):
            return f"needs {missing} from a manager"
        if pending.is_boot_run and any(item.addresses for item in task.networks):
            return "needs a network address from a manager"  # its own was released
        return ""

    def _awaits_payloads(self, task: api.Task) -> bool:
        return self.expects_payloads and task.id in self._exits and may_resume(task)

    def _is_starting(self, manager: TaskManager) -> bool:
        if pending := self._exits.get(manager.task.id):
            return not self._why_manager_is_needed(manager.task, pending)
        return manager.is_starting

    def _has_boot_run_ahead(self, manager: TaskManager, condition: Condition) -> bool:
        """Return whether a dependency has yet to complete, or to attempt a start, in this boot."""
        pending, status = self._exits.get(manager.task.id), manager.status
        if condition is Condition.COMPLETED:
            is_last = manager.should_run or TaskLabel.AWAITS_BOOT.read(manager.task)
            is_incomplete = is_last and status.state != api.TaskState.COMPLETE
            return is_incomplete or manager.is_starting or pending is not None
        if pending is not None:
            is_expected = self._expects_own_manager() or self._is_starting(manager)
            return pending.is_interruption and is_expected
        if condition is Condition.STARTED and status.state <= api.TaskState.STARTING:
            # The state is the same just before the program is executed, and until it is healthy.
            return manager.is_starting and manager.status_age < _EXEC_SECONDS
        return manager.is_starting and not conditions.local_restarts(status)

    def _start_replacements(self) -> bool:
        """Start prepared replacements whose delay has passed; return whether any still wait."""
        any_waiting = False
        for manager in self._managers.values():
            task = manager.task
            if manager.state.desired != api.TaskState.READY or tasks.belongs_to_job(task):
                continue
            previous = _predecessor(task, self._managers.values())
            if previous is None or node_loss.lease_seconds(task):
                continue
            backoff = tasks.start_time(task) - tasks.created(task)
            delay = max(backoff, defaults.restart_delay(task.spec))
            has_waited = previous.status_age >= delay and not self.needs_confirmation(task)
            if has_waited and self._contact.is_outage(_REPLACEMENT_OUTAGE_SECONDS):
                log.info("starting task without a manager", extra=fields(task=tasks.name(task)))
                manager.start_locally()
                if manager.has_exited:
                    self.record_exit(manager)
            else:
                any_waiting = True
        return any_waiting


def _is_due_at_boot(manager: TaskManager) -> bool:
    """Return whether the task is the last of its replica, and exited before this boot."""
    task = manager.snapshot()
    is_last = manager.should_run or TaskLabel.AWAITS_BOOT.read(task)
    return is_last and tasks.exited_before_boot(task) and not node_loss.lease_seconds(task)


def same_replica(task: api.Task, other: api.Task) -> bool:
    """Return whether two different tasks on this node belong to the same slot of a service."""
    same_slot = task.service_id == other.service_id and task.slot == other.slot
    return same_slot and task.id != other.id and tasks.belongs_to_service(task)


def _predecessor(task: api.Task, managers: Iterable[TaskManager]) -> TaskManager | None:
    """Return the stopped task that `task` replaces, if it ran on this node and the slot is free."""
    slot = [other for other in managers if same_replica(task, other.task)]
    if not slot or any(tasks.is_wanted(other.task) or not other.has_exited for other in slot):
        return None
    previous = max(slot, key=lambda other: tasks.created(other.task))
    if previous.task.spec != task.spec and options.of_task(task).depends_on:
        return None  # a new version may be waiting for a migration
    # An older entry is only history: the slot may have run on another node since then.
    retired_at = times.seconds(previous.task.meta.updated_at)
    is_direct = retired_at >= tasks.created(task) - _SAME_COMMIT_SECONDS
    return previous if is_direct or mobility.cannot_move(task) else None


def _attempts(task: api.Task, history: _History) -> int:
    """Return the number of restarts that count against max_attempts."""
    used = task_restarts.attempts_used(task)
    window = times.seconds(task.spec.restart.window)
    if not window:
        return used
    # Of the manager's restarts, only the time of the last one is known here.
    by_manager = [tasks.created(task)] if used > conditions.local_restarts(task.status) else []
    window_start = times.seconds(task.status.timestamp) - window
    return sum(time > window_start for time in (*by_manager, *history.attempt_times))


def _replica_name(task: api.Task) -> str:
    service = task.service_annotations.name or task.id
    return f"{service}.{task.slot}" if task.slot else service

"""Application of the rules in `swarmd.rules.lifecycle.task_restarts` to the history of a slot.

Attempts and failures are stored in labels of the replacement, where a new leader can read them.
"""

from collections.abc import Sequence
from dataclasses import dataclass
from random import Random

from swarmd import api
from swarmd.api import conditions, nodes, services, tasks, times
from swarmd.api.task_labels import TaskLabel
from swarmd.rules.lifecycle import node_loss, task_restarts
from swarmd.rules.settings import options
from workers.manager.common import slots


@dataclass(frozen=True, slots=True)
class Restart:
    """The restart that created a task. The defaults describe a task that replaced no other."""

    attempt: int = 0  # counted per slot and spec version
    failures: int = 0  # consecutive early failures before this task
    delay_seconds: float = 0.0

    @property
    def notice(self) -> str:
        """The text that marks a crash loop in a status message, or ""."""
        if self.failures <= task_restarts.FAILURES_BEFORE_BACKOFF:
            return ""
        return f"{self.failures} in {self.delay_seconds:.0f} s (crash-looping)"


def mark(task: api.Task, restart: Restart) -> None:
    """Record the restart details in a replacement task's labels and status."""
    TaskLabel.RESTART_ATTEMPT.write(task, restart.attempt)
    TaskLabel.RESTART_FAILURES.write(task, restart.failures)
    TaskLabel.RESTART_DELAY.write(task, restart.delay_seconds)
    annotate_status(task, restart)


def annotate_status(task: api.Task, restart: Restart, hold_reason: str = "") -> None:
    """Add a crash loop or circuit breaker notice to the task's status message."""
    if notice := f"held ({hold_reason})" if hold_reason else restart.notice:
        conditions.set_restart_notice(task.status, notice)


def should_restart(task: api.Task, slot: Sequence[api.Task]) -> bool:
    """Return whether the task is replaced; `slot` holds it and its predecessors.

    A task that is lost with its node needs no attempt. If its condition is `none`, it is replaced
    only once it is known not to have exited by itself.
    """
    if node_loss.is_unresolved_migration(task) or task_restarts.is_cut_short(task):
        return False
    if tasks.has_outcome(task):
        return task_restarts.should_restart(task, _attempts(task, slot))
    is_gone = task.status.state == api.TaskState.ORPHANED or (
        not tasks.is_assigned(task) and TaskLabel.NODE_LOST.read(task)
    )
    return (is_gone and not tasks.belongs_to_job(task)) or task_restarts.should_restart(task, 0)


def _uses_attempt(task: api.Task) -> bool:
    return tasks.has_outcome(task) and not tasks.is_excused(task)


def _ended_with_boot(task: api.Task) -> bool:
    has_stopped = tasks.lost_engine(task) or tasks.was_stopped_by_shutdown(task)
    return has_stopped and options.of_task(task).run_at_boot


def next_restart(
    task: api.Task, successor: api.Service | api.Task, node: api.Node | None, rng: Random
) -> Restart:
    """Return the restart that replaces this task, without a delay if its node is lost.

    Counting starts over if `successor` has another spec version, or after a boot.
    """
    same = task.spec_version.index == successor.spec_version.index and not _ended_with_boot(task)
    failures = TaskLabel.RESTART_FAILURES.read(task) if same else 0
    attempts = task_restarts.attempts_used(task) if same else 0
    uptime = tasks.uptime_seconds(task)
    failures = task_restarts.count_failures(
        task, failures, uptime, TaskLabel.RESTART_DELAY.read(task)
    )
    lost = nodes.is_drained(node) or nodes.is_down(node) or (node is None and task.node_id != "")
    delay = 0.0 if lost else task_restarts.delay(task, failures, uptime, rng)
    return Restart(attempts + _uses_attempt(task), failures, delay)


def occupants(slot: Sequence[api.Task], service: api.Service) -> slots.Slot:
    """Return the tasks that occupy a slot. An empty result means that it needs a new task.

    These are the tasks that should run or, if there are none, an exited task that the policy does
    not restart. Counting that task prevents the orchestrator from refilling the slot, although an
    update still replaces it. A rollback refills such slots, because it must leave every slot on the
    old spec, unless that spec has already run to completion there.
    """
    desired = slots.desired(slot)
    kept = [
        task
        for task in slot
        if task.desired_state != api.TaskState.REMOVE and not TaskLabel.SUPERSEDED.read(task)
    ]
    if not desired and (stopped := list(filter(tasks.is_stopped_replica, kept))):
        return stopped
    if desired or not kept:
        return desired
    last = slots.newest(kept)
    has_finished = last.status.state == api.TaskState.COMPLETE and last.spec == service.spec.task
    if services.rolling_back(service) and not has_finished:
        return []
    return [] if should_restart(last, kept) else [last]


def mark_held(task: api.Task, now: float) -> None:
    """Record in a label how long after its planned time the task is starting."""
    held = now - tasks.start_time(task)
    if held >= 1:
        TaskLabel.RESTART_HELD.write(task, held)


def _attempts(task: api.Task, slot: Sequence[api.Task]) -> int:
    window = times.seconds(task.spec.restart.window)
    if not window:
        return task_restarts.attempts_used(task)
    ended = tasks.since(task)
    history = [other for other in slot if other.spec_version == task.spec_version]
    attempts, excused = 0, False
    for other in sorted(history, key=tasks.created):
        # The times of local restarts are unknown, so they count from the task's creation.
        if ended - window < tasks.created(other) < ended:
            attempts += TaskLabel.RESTART_ATTEMPT.read(other) > 0 and not excused
            attempts += conditions.local_restarts(other.status)
        excused = not _uses_attempt(other)
        if TaskLabel.SUPERSEDED.read(other) or _ended_with_boot(other):
            attempts = 0
    return attempts

"""Applies the rules of swarmd.api.restarts to the history of a slot (pure).

Attempts and failures are stored in labels of the replacement, where a new leader reads them.
"""

from collections.abc import Sequence
from dataclasses import dataclass
from random import Random
from typing import Final

from swarmd import api
from swarmd.api import labels, nodes, restarts, services, tasks, times
from workers.manager.orchestrators import slots

ATTEMPT_LABEL: Final = labels.RESTART_ATTEMPT
FAILURES_LABEL: Final = labels.RESTART_FAILURES
DELAY_LABEL: Final = labels.RESTART_DELAY


@dataclass(frozen=True, slots=True)
class Restart:
    """How a task came to be: the nothing of it is a task that replaced none."""

    attempt: int = 0  # which restart it is, in its slot and of its spec version
    failures: int = 0  # how many tasks in a row failed soon after their start before it
    delay_seconds: float = 0.0

    def __str__(self) -> str:
        if self.failures <= restarts.FAILURES_BEFORE_BACKOFF:
            return ""
        return f"restart {self.failures} in {self.delay_seconds:.0f} s (crash-looping)"


def read_restart(task: api.Task) -> Restart:
    """The restart that made this task."""
    told = task.annotations.labels
    if ATTEMPT_LABEL not in told:
        return Restart()
    return Restart(int(told[ATTEMPT_LABEL]), int(told[FAILURES_LABEL]), float(told[DELAY_LABEL]))


def mark(task: api.Task, restart: Restart) -> None:
    """Write it into the replacement, for people and for the next leader."""
    told = task.annotations.labels
    told[ATTEMPT_LABEL] = str(restart.attempt)
    told[FAILURES_LABEL] = str(restart.failures)
    told[DELAY_LABEL] = f"{restart.delay_seconds:.3f}"
    annotate_status(task, restart)


def annotate_status(task: api.Task, restart: Restart, held: str = "") -> None:
    """Say in its status that the slot is crash-looping, and so is started late, or is held."""
    if held or str(restart):
        told = task.status.message.partition(": restart ")[0]
        task.status.message = f"{told}: restart held ({held})" if held else f"{told}: {restart}"


def should_restart(task: api.Task, slot: Sequence[api.Task]) -> bool:
    """Return whether the task is replaced; `slot` holds it and its predecessors."""
    return restarts.should_restart(task, _attempts(task, slot))


def next_restart(
    task: api.Task, successor: api.Service | api.Task, node: api.Node | None, random: Random
) -> Restart:
    """Return the restart that replaces this task, without a delay if its node is lost.

    Counting starts over if `successor` has another spec version.
    """
    same = task.spec_version.index == successor.spec_version.index
    before = read_restart(task) if same else Restart()
    attempts = restarts.attempts_used(task) if same else 0
    uptime = tasks.lived_seconds(task)
    failures = restarts.count_failures(
        task, before.failures, uptime, read_restart(task).delay_seconds
    )
    lost = nodes.is_drained(node) or nodes.is_down(node) or (node is None and task.node_id != "")
    delay = 0.0 if lost else restarts.delay(task, failures, uptime, random)
    return Restart(attempts + (not tasks.is_excused(task)), failures, delay)


def occupants(slot: Sequence[api.Task], service: api.Service) -> slots.Slot:
    """What fills the slot: those wanted, or else one that ended and is not to be restarted.

    Empty means that a task is missing here. What ended counts as filling, so that a service whose
    tasks are not restarted is not filled up again; but an update replaces it. A rollback fills
    such slots too, since it must end with every slot on the old spec.
    """
    wanted = slots.desired(slot)
    kept = [task for task in slot if task.desired_state != api.TaskState.REMOVE]
    if wanted or not kept or services.rolling_back(service):
        return wanted
    last = slots.newest(kept)
    return [] if should_restart(last, kept) else [last]


def mark_held(task: api.Task, now: float) -> None:
    """Write into a task that starts now how much later that is than it was to be."""
    held = now - tasks.start_time(task)
    if held >= 1:
        task.annotations.labels[labels.RESTART_HELD] = f"{held:.3f}"


def _attempts(task: api.Task, slot: Sequence[api.Task]) -> int:
    window = times.seconds(task.spec.restart.window)
    if not window:
        return restarts.attempts_used(task)
    ended = tasks.since(task)
    history = [other for other in slot if other.spec_version == task.spec_version]
    attempts, excused = 0, False
    for other in sorted(history, key=tasks.created):
        # The times of local restarts are unknown, so they count from the task's creation.
        if ended - window < tasks.created(other) < ended:
            attempts += read_restart(other).attempt > 0 and not excused
            attempts += restarts.local_restarts(other.status)
        excused = tasks.is_excused(other)
    return attempts

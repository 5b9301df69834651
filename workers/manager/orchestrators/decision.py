"""The decision to leave, keep, move or replace a task.

The orchestrators, the mover and `swarmctl plan` only select tasks and set timers. They pass each
task to `decide`, and `actions.apply` carries out the result.
"""

from collections.abc import Callable, Sequence
from dataclasses import dataclass
from enum import Enum
from functools import cached_property
from typing import Final, NamedTuple

from swarmd import api
from swarmd.api import services, tasks
from swarmd.api.task_labels import TaskLabel
from swarmd.rules import defaults
from swarmd.rules.lifecycle import moves
from swarmd.rules.releases import canaries
from workers.manager.common.placement import causes, fit
from workers.manager.common.placement.causes import Cause
from workers.manager.common.placement.dirty import is_dirty
from workers.manager.orchestrators import job_plan, new_task, update_plan, versions
from workers.manager.orchestrators.replica_restarts import restart_policy


class Action(Enum):
    """What happens to a task."""

    LEAVE = "nothing"
    KEEP = "keep it until its node returns"
    STOP = "stop it"
    STOP_LATER = "stop it in its turn"
    RETIRE = "stop it without a replacement"
    REPLACE = "replace it"
    MOVE = "move it in its turn"
    RETRY_MOVE = "create another replacement"
    CANCEL_MOVE = "cancel the move"
    UPDATE = "update it in its turn"


@dataclass(frozen=True)
class Situation:
    """A task and everything that its fate depends on."""

    task: api.Task
    service: api.Service
    node: api.Node | None
    slot: Sequence[api.Task]
    """The slot's tasks, including this one and the history."""
    wait_message: str = ""
    """Why the task waits for a node that is down. See `affinity.wait_message`."""
    is_slot_draining: bool = False
    """Whether a task of the slot still runs on a drained node, or a roll has a node to try."""
    is_global_dependency: bool = False
    """See `drain_order.is_global_dependency`."""

    @cached_property
    def cause(self) -> Cause | None:
        return causes.find(self.task, self.service, self.node)

    @property
    def has_ended(self) -> bool:
        return self.cause in causes.ENDED

    @property
    def is_waiting(self) -> bool:
        """Whether the task is not allowed to start yet."""
        return self.task.desired_state == api.TaskState.READY

    @cached_property
    def others(self) -> list[api.Task]:
        """The slot's other tasks that should run."""
        return [other for other in self.slot if other.id != self.task.id and tasks.is_wanted(other)]

    @cached_property
    def interrupted_move(self) -> tuple[api.Task, api.Task] | None:
        """The old and new task of the slot's move, if this task has ended during it."""
        return moves.find_pair(self.slot) if self.has_ended and not self.is_waiting else None


def _is_shut_down(case: Situation) -> bool:
    return case.task.desired_state > new_task.target_state(case.service)


def _waits_for_node(case: Situation) -> bool:
    # A replica whose old task still runs on another node has nothing to wait for.
    source_id = TaskLabel.MOVED_FROM.read(case.task)
    has_source = any(other.id == source_id for other in case.others)
    return bool(case.wait_message) and (services.is_per_node(case.service) or not has_source)


def _is_bound_to_lost_node(case: Situation) -> bool:
    is_bound = services.is_per_node(case.service) and not tasks.is_terminal(case.task)
    return is_bound and case.cause is Cause.NODE_LOSS


def _resumes_with_node(case: Situation) -> bool:
    is_job = services.is_job(case.service)
    return is_job and _is_bound_to_lost_node(case) and job_plan.resumes_on(case.node)


def _was_moving_out(case: Situation) -> bool:
    return case.interrupted_move is not None and case.interrupted_move[0].id == case.task.id


def _is_ineligible(case: Situation) -> bool:
    is_global = case.has_ended and services.is_global(case.service)
    return is_global and not fit.accepts_updates(case.service.spec.task, case.node)


def _is_superseded(case: Situation) -> bool:
    """Return whether another task fills the slot: its replacement, or one left by an update."""
    if any(TaskLabel.REPLACES.read(other) == case.task.id for other in case.others):
        return True
    if all(map(tasks.is_terminal, case.others)):
        return False
    # The status of a canary update is always "paused". Its canaries have a status of their own.
    is_excluded = canaries.excludes(case.service, case.task)
    is_paused = services.update_paused(
        case.service if is_excluded else canaries.as_update(case.service)
    )
    return (is_paused and not _has_served_alone(case)) or _awaits_stop_first_update(case)


def _has_served_alone(case: Situation) -> bool:
    """Return whether the task was interrupted before a start-first update could take over."""
    return (
        case.cause is Cause.NODE_LOSS
        and versions.outlasts_failed_update(case.service, case.task)
        and is_dirty(case.service, case.task, case.node)
        and update_plan.starts_first(case.service, case.others)
        and not any(
            tasks.is_running(other) or is_dirty(case.service, other, case.node)
            for other in case.others
        )
    )


def _awaits_stop_first_update(case: Situation) -> bool:
    """Return whether a restart would get a newer spec, which may not run beside the other task."""
    return (
        not services.is_job(case.service)
        and any(map(tasks.is_running, case.others))
        and not update_plan.starts_first(case.service, case.others)
        and is_dirty(case.service, case.task, case.node)
    )


def _is_drained_for_good(case: Situation) -> bool:
    never_restarts = defaults.restart_condition(case.task.spec) == api.RestartPolicy.NONE
    return never_restarts and moves.is_draining(case.task, case.node) and not case.others


class Rule(NamedTuple):
    """A row of the decision table."""

    description: str
    applies: Callable[[Situation], object]
    action: Action


RULES: Final = (
    Rule("It is already shut down", _is_shut_down, Action.LEAVE),
    Rule("It has no cause for a replacement", lambda case: case.cause is None, Action.LEAVE),
    Rule("A pin, lease or node-loss policy ties it to a down node", _waits_for_node, Action.KEEP),
    Rule(
        "It belongs to a global job, and its node was shut down", _resumes_with_node, Action.LEAVE
    ),
    Rule(
        "It is a global task on a drained node, and another service depends on it",
        lambda case: case.is_global_dependency,
        Action.STOP_LATER,
    ),
    Rule(
        "It is a global task, and its node is lost or drained", _is_bound_to_lost_node, Action.STOP
    ),
    Rule("It ended while it was being moved", _was_moving_out, Action.STOP),
    Rule(
        "It ended before it took over in a drain",
        lambda case: case.interrupted_move and case.is_slot_draining,
        Action.RETRY_MOVE,
    ),
    Rule(
        "It ended before it took over in another move",
        lambda case: case.interrupted_move,
        Action.CANCEL_MOVE,
    ),
    Rule("It is a global task that ended on an ineligible node", _is_ineligible, Action.STOP),
    # Replacing it before its restart delay has passed would create tasks in a tight loop.
    Rule(
        "It ended before it was allowed to start",
        lambda case: case.has_ended and case.is_waiting,
        Action.LEAVE,
    ),
    Rule(
        "It ended, and another task fills its slot",
        lambda case: case.has_ended and _is_superseded(case),
        Action.RETIRE,
    ),
    Rule(
        "It ended, and its restart policy allows a restart",
        lambda case: case.has_ended and restart_policy.should_restart(case.task, case.slot),
        Action.REPLACE,
    ),
    Rule("It ended", lambda case: case.has_ended, Action.RETIRE),
    Rule("Its node is drained, and it is never restarted", _is_drained_for_good, Action.RETIRE),
    Rule("A move was requested", lambda case: moves.reason(case.task, case.node), Action.MOVE),
    Rule("Its spec is outdated", lambda _: True, Action.UPDATE),
)
"""The first rule that applies decides."""


def decide(case: Situation) -> Action:
    """Return what happens to a task."""
    return next(rule.action for rule in RULES if rule.applies(case))

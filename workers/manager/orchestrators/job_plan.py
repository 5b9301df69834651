"""What a job lacks in its present iteration (pure).

Each completion has a slot of its own, from 0 on: a failed one is restarted there, and in the end
every slot has one completed task. A slot whose task is not to be restarted is given up. A task
whose node is lost is replaced like a failed one.
"""

from collections.abc import Iterable, Sequence
from dataclasses import dataclass, field
from itertools import islice
from typing import Final

from swarmd import api
from swarmd.api import nodes, runs, services, tasks
from swarmd.store import ReadTable
from workers.manager.orchestrators import restart_policy, slots
from workers.manager.orchestrators.slots import Slot
from workers.manager.placement import fit

INTERRUPTED: Final = "interrupted by a node shutdown"
_MAX_ERROR_CHARS: Final = 200
_OUTCOMES: Final = frozenset({api.TaskState.COMPLETE, api.TaskState.FAILED, api.TaskState.REJECTED})


@dataclass(slots=True)
class JobPlan:
    """What to do for it, by slot or by node."""

    new_slots: list[int] = field(default_factory=list)
    new_nodes: list[str] = field(default_factory=list)
    restart: list[api.Task] = field(default_factory=list)
    remove: list[api.Task] = field(default_factory=list)
    shut_down: list[api.Task] = field(default_factory=list)


def plan_replicated(
    service: api.Service, found: Sequence[api.Task], there: ReadTable[api.Node]
) -> JobPlan:
    """Plan up to max_concurrent tasks at once, until there are total_completions."""
    current, plan = _current(service, found)
    plan.remove = [task for task in plan.remove if not tasks.is_terminal(task)]
    grouped = slots.by_number(current)
    ended = [task for task in current if _has_failed(task) or _is_stranded(task, there)]
    plan.restart = ended
    given_up = [
        task for task in ended if not restart_policy.should_restart(task, grouped[task.slot])
    ]
    at_work = sum(map(_is_at_work, current)) - len(given_up)
    spec = service.spec.replicated_job
    free = (number for number in range(spec.total_completions) if number not in grouped)
    at_once = min(spec.max_concurrent, spec.total_completions)
    if at_once <= services.MAX_TASKS:  # an older release accepted more: such a job gets no tasks
        plan.new_slots = list(islice(free, max(0, at_once - at_work)))
    return plan


def plan_global(
    service: api.Service, found: Sequence[api.Task], all_nodes: Iterable[api.Node]
) -> JobPlan:
    """Plan one run on each node that can take tasks and meets the constraints."""
    current, plan = _current(service, found)
    grouped = slots.by_node(current)
    plan.restart = [task for task in current if _has_failed(task)]
    for node in all_nodes:
        if not fit.satisfies(service.spec.task, node):
            continue
        if nodes.can_take_tasks(node) and not _is_taken(grouped.get(node.id, [])):
            plan.new_nodes.append(node.id)
        if not nodes.can_keep_tasks(node) and not _resumes_on(node):
            _leave(plan, grouped.get(node.id, []))
    return plan


def _resumes_on(node: api.Node | None) -> bool:
    """Return whether a global job waits for a node that was shut down."""
    return nodes.announced_shutdown(node) and not nodes.is_drained(node)


def is_stalled(service: api.Service, found: Sequence[api.Task], there: ReadTable[api.Node]) -> bool:
    """Return whether all that is left of a global job waits for nodes that were shut down."""
    if not services.is_per_node(service):
        return False
    current, _ = _current(service, found)
    slots_by_node = slots.by_node(current)

    def waits(task: api.Task) -> bool:
        node = there.get(task.node_id)
        if tasks.is_assigned(task):
            return nodes.is_down(node)
        interrupted = any(map(tasks.was_stopped_by_shutdown, slots_by_node[task.node_id]))
        return _resumes_on(node) or (interrupted and not nodes.can_take_tasks(node))

    unfinished = list(filter(_is_at_work, current))
    return bool(unfinished) and all(map(waits, unfinished))


def plan(service: api.Service, found: Sequence[api.Task], there: ReadTable[api.Node]) -> JobPlan:
    """What a job of either kind lacks."""
    if services.is_replicated_job(service):
        return plan_replicated(service, found, there)
    return plan_global(service, found, there.find())


def result(service: api.Service, found: Sequence[api.Task], lacks: JobPlan) -> str | None:
    """How the present iteration ended: "" for well, else why it failed; None: it goes on still."""
    current, _ = _current(service, found)
    if lacks.new_slots or lacks.new_nodes or lacks.restart or any(map(_is_at_work, current)):
        return None
    grouped = slots.by_node(current) if services.is_per_node(service) else slots.by_number(current)
    unfinished = [slot for slot in grouped.values() if not _is_done(slot)]
    return next(filter(None, map(_failure, unfinished)), "")


def _is_done(slot: Slot) -> bool:
    return any(tasks.has_completed(task) for task in slot)


def _failure(slot: Slot) -> str:
    task = slots.newest(slot)
    if task.status.state in _OUTCOMES:
        exit_code = task.status.container.exit_code
        error = " ".join(task.status.err.split())[:_MAX_ERROR_CHARS]
        return f"exit code {exit_code}" if exit_code else error or "no reason given"
    if any(map(tasks.was_stopped_by_shutdown, slot)):
        return INTERRUPTED
    # What a drained node was to run once is nobody's failure.
    return "" if tasks.is_terminal(task) else "its node is lost"


def _current(service: api.Service, found: Sequence[api.Task]) -> tuple[Slot, JobPlan]:
    iteration = services.job_iteration(service)
    mine = [task for task in found if tasks.is_of_job(task) and not runs.is_failure_hook(task)]
    old = [task for task in mine if task.job_iteration.index != iteration]
    current = [task for task in mine if task.job_iteration.index == iteration]
    if runs.has_schedule(service):  # its earlier runs are kept for a while: the reaper knows
        return current, JobPlan(shut_down=[task for task in old if _has_not_ended(task)])
    return current, JobPlan(remove=[one for one in old if one.desired_state < api.TaskState.REMOVE])


def _leave(plan: JobPlan, slot: Slot) -> None:
    plan.shut_down += [task for task in slot if _has_not_ended(task)]


def _has_not_ended(task: api.Task) -> bool:
    return tasks.is_wanted_job(task) and not tasks.is_terminal(task)


def _is_taken(slot: Slot) -> bool:
    """Whether a task there works, is done, or failed for good.

    A task that was only told to stop does not count.
    """
    return any(tasks.is_wanted_job(task) or task.status.state in _OUTCOMES for task in slot)


def _has_failed(task: api.Task) -> bool:
    return tasks.is_wanted_job(task) and task.status.state > api.TaskState.COMPLETE


def _is_stranded(task: api.Task, there: ReadTable[api.Node]) -> bool:
    return _is_at_work(task) and nodes.is_down(there.get(task.node_id))


def _is_at_work(task: api.Task) -> bool:
    return tasks.is_wanted_job(task) and task.status.state != api.TaskState.COMPLETE

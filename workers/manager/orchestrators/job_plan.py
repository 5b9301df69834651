"""Planning for the current iteration of a job.

Each completion has its own slot, numbered from 0. A retry stays in the same slot, so a successful
job has one completed task per slot. A slot is abandoned if the restart policy allows no further
attempt.
"""

from collections.abc import Collection, Sequence
from dataclasses import dataclass, field
from itertools import islice
from typing import Final

from swarmd import api
from swarmd.api import nodes, services, tasks
from swarmd.api.task_labels import TaskLabel
from swarmd.rules.jobs import runs
from swarmd.rules.jobs.outcomes import is_unfinished
from swarmd.rules.lifecycle import task_restarts
from swarmd.rules.scheduling import pairs
from swarmd.store import ReadTable, ReadTx
from workers.manager.common import slots
from workers.manager.common.placement import fit, hosts
from workers.manager.common.slots import Slot
from workers.manager.orchestrators.replica_restarts import restart_policy

_OUTCOMES: Final = frozenset({api.TaskState.COMPLETE, api.TaskState.FAILED, api.TaskState.REJECTED})


@dataclass(slots=True)
class JobPlan:
    """The tasks to create, restart, remove and shut down for a job."""

    new_slots: list[int] = field(default_factory=list)
    new_nodes: list[str] = field(default_factory=list)
    restart: list[api.Task] = field(default_factory=list)
    remove: list[api.Task] = field(default_factory=list)
    shut_down: list[api.Task] = field(default_factory=list)


def set_aside_completed(
    service: api.Service, job_tasks: Sequence[api.Task]
) -> tuple[set[int], Sequence[api.Task]]:
    """Return the completed slots of a replicated job, and the tasks that may still need a decision.

    These are the tasks that have not ended, and of the current iteration those in the other slots
    and those with a failure that has not been handled.

    A job is planned again after each completion, so this must be the only pass over all its tasks.
    """
    if not services.is_replicated_job(service):
        return set(), job_tasks
    iteration, done = services.job_iteration(service), api.TaskState.COMPLETE
    completed = {
        task.slot
        for task in job_tasks
        if task.status.state == done == task.desired_state and task.job_iteration.index == iteration
    }
    return completed, [
        task
        for task in job_tasks
        if (state := task.status.state) < done
        or (
            task.job_iteration.index == iteration
            and (task.slot not in completed or state > done >= task.desired_state)
        )
    ]


def plan_replicated(
    service: api.Service,
    job_tasks: Sequence[api.Task],
    node_table: ReadTable[api.Node],
    kept: Collection[str] = (),
    completed: Collection[int] = (),
) -> JobPlan:
    """Plan up to max_concurrent tasks at once, until there are total_completions."""
    current, plan = _split_iterations(service, job_tasks)
    plan.remove = [task for task in plan.remove if not tasks.is_terminal(task)]
    grouped = slots.by_number(current)
    failed = [task for task in current if _has_failed(task) or _is_stranded(task, node_table)]
    plan.restart = failed = [task for task in failed if task.id not in kept]
    exhausted = [
        task for task in failed if not restart_policy.should_restart(task, grouped[task.slot])
    ]
    active = sum(map(is_unfinished, current)) - len(exhausted)
    spec = service.spec.replicated_job
    taken = {*grouped, *completed}
    free = (number for number in range(spec.total_completions) if number not in taken)
    concurrency = min(spec.max_concurrent, spec.total_completions)
    # Older releases accepted jobs above the limit. Such a job gets no tasks.
    if concurrency <= services.MAX_TASKS:
        plan.new_slots = list(islice(free, max(0, concurrency - active)))
    return plan


def plan_global(tx: ReadTx, service: api.Service, job_tasks: Sequence[api.Task]) -> JobPlan:
    """Plan one run on each host that can take tasks and meets the constraints."""
    current, plan = _split_iterations(service, job_tasks)
    grouped = slots.by_node(current)
    plan.restart = [task for task in current if _has_failed(task)]
    for node in tx.nodes.find():
        if not fit.satisfies(service.spec.task, node):
            continue
        has_run = any(_is_occupied(grouped.get(key, [])) for key in (node.id, *pairs.aliases(node)))
        # A run keeps its release, and with it the nodes that this release allows.
        is_part = all(fit.satisfies(task.spec, node) for task in current[:1])
        if (
            is_part
            and nodes.can_take_tasks(node)
            and not has_run
            and hosts.serves(tx, service, node)
        ):
            plan.new_nodes.append(node.id)
        if not nodes.can_keep_tasks(node) and not resumes_on(node):
            _shut_down_slot(plan, grouped.get(node.id, []))
    return plan


def resumes_on(node: api.Node | None) -> bool:
    """Return whether a global job waits for a node that was shut down."""
    return nodes.announced_shutdown(node) and not nodes.is_drained(node)


def is_stalled(
    service: api.Service, job_tasks: Sequence[api.Task], node_table: ReadTable[api.Node]
) -> bool:
    """Return whether all that is left of a global job waits for nodes that were shut down."""
    if not services.is_per_node(service):
        return False
    current, _ = _split_iterations(service, job_tasks)
    slots_by_node = slots.by_node(current)

    def waits(task: api.Task) -> bool:
        node = node_table.get(task.node_id)
        if tasks.is_assigned(task):
            return nodes.is_down(node) and resumes_on(node)
        interrupted = any(map(tasks.was_stopped_by_shutdown, slots_by_node[task.node_id]))
        return resumes_on(node) or (interrupted and not nodes.can_take_tasks(node))

    unfinished = list(filter(is_unfinished, current))
    return bool(unfinished) and all(map(waits, unfinished))


def plan(
    tx: ReadTx,
    service: api.Service,
    job_tasks: Sequence[api.Task],
    completed: Collection[int],
    kept: Collection[str] = (),
) -> JobPlan:
    """Plan the next changes for a job, given the results of `set_aside_completed`.

    `kept` has the IDs of tasks that wait for a down node.
    """
    if services.is_replicated_job(service):
        return plan_replicated(service, job_tasks, tx.nodes, kept, completed)
    changes = plan_global(tx, service, job_tasks)
    changes.shut_down = [task for task in changes.shut_down if task.id not in kept]
    return changes


def _split_iterations(service: api.Service, job_tasks: Sequence[api.Task]) -> tuple[Slot, JobPlan]:
    iteration = services.job_iteration(service)
    run_tasks = [
        task for task in job_tasks if tasks.belongs_to_job(task) and not tasks.is_failure_hook(task)
    ]
    old = [task for task in run_tasks if task.job_iteration.index != iteration]
    current = [task for task in run_tasks if task.job_iteration.index == iteration]
    if runs.is_scheduled(service):  # the reaper limits how many earlier runs are kept
        return current, JobPlan(shut_down=[task for task in old if _is_live(task)])
    return current, JobPlan(
        remove=[task for task in old if task.desired_state < api.TaskState.REMOVE]
    )


def _shut_down_slot(plan: JobPlan, slot: Slot) -> None:
    plan.shut_down += [task for task in slot if _is_live(task)]


def _is_live(task: api.Task) -> bool:
    return tasks.is_wanted_job(task) and not tasks.is_terminal(task)


def _is_occupied(slot: Slot) -> bool:
    """Return whether a task in the slot is active or has a result, not just shut down."""
    return any(
        tasks.is_wanted_job(task)
        or (task.status.state in _OUTCOMES and not TaskLabel.SUPERSEDED.read(task))
        or task_restarts.is_cut_short(task)
        for task in slot
    )


def _has_failed(task: api.Task) -> bool:
    return tasks.is_wanted_job(task) and task.status.state > api.TaskState.COMPLETE


def _is_stranded(task: api.Task, node_table: ReadTable[api.Node]) -> bool:
    return is_unfinished(task) and nodes.is_down(node_table.get(task.node_id))

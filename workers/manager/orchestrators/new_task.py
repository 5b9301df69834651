"""Creation of tasks from a service.

In addition to SwarmKit's fields, a task has labels that record the update or restart that created
it, so that a new leader can continue the operation.
"""

from collections.abc import Sequence
from typing import Final

from swarmd import api
from swarmd.api import services, tasks, times
from swarmd.api.task_labels import TaskLabel
from swarmd.rules.jobs import runs
from swarmd.rules.lifecycle import breakers, moves
from swarmd.rules.networking import private_networks
from swarmd.rules.releases import canaries
from swarmd.rules.replicas import _observations, failures, loops
from swarmd.store import ReadTx, WriteTx, get_cluster
from workers.manager.common import slots
from workers.manager.common.history import builds, early_crashes
from workers.manager.common.placement import affinity, causes, colocation, exclusive
from workers.manager.common.placement.dirty import is_dirty
from workers.manager.common.slots import MAX_SKEW_SECONDS
from workers.manager.orchestrators import start_order, versions
from workers.manager.orchestrators.versions import Purpose

CREATED: Final = "created"
SKIPPED_MESSAGE: Final = "skipped by a rollback"
PENDING_MESSAGE: Final = "pending task scheduling"  # the same message that the allocator sets


def template(service: api.Service, cluster: api.Cluster | None, now: float) -> api.Task:
    """Build a task without an ID or slot, to be copied for each replica."""
    spec = service.spec
    task = api.Task(
        service_id=service.id,
        service_annotations=spec.annotations,
        spec=spec.task,
        status=api.TaskStatus(
            state=api.TaskState.NEW, timestamp=times.timestamp(now), message=CREATED
        ),
        endpoint=api.Endpoint(spec=spec.endpoint if spec.HasField("endpoint") else None),
        desired_state=target_state(service),
        log_driver=_log_driver(spec.task, cluster),
    )
    if service.HasField("spec_version"):
        task.spec_version.CopyFrom(service.spec_version)
    if services.is_job(service):
        task.job_iteration.index = services.job_iteration(service)
    return task


def from_template(
    template: api.Task, task_id: str, *, slot: int = 0, node_id: str = ""
) -> api.Task:
    """Copy a template for one slot. Only tasks of global services and jobs start with a node."""
    task = api.Task()
    task.CopyFrom(template)
    task.id = task_id
    task.slot = slot
    task.node_id = node_id
    return task


def create(
    tx: WriteTx,
    template: api.Task,
    task_id: str,
    slot: int = 0,
    node_id: str = "",
    *,
    after: Sequence[api.Task] = (),
    history: Sequence[api.Task] = (),
) -> api.Task | None:
    """Create a task, unless its service has been removed.

    The task gets desired state READY if a task in `after` may still be running, or the circuit
    breaker has suspended the service. `history` contains the earlier tasks of the slot.
    """
    service = tx.services.get(template.service_id)
    if service is None:
        return None
    task = from_template(template, task_id, slot=slot, node_id=node_id)
    if tasks.is_terminal(task):
        return tx.tasks.create(task)
    inherit(versions.Situation(tx, service, task, Purpose.FILL, predecessor(tx, service, history)))
    # Read them again, because the scheduler may have assigned one since the caller saw it.
    waits = any(start_order.holds_slot(tx, tx.tasks.get(old.id)) for old in after)
    waits = waits or bool(start_order.removed_predecessors(tx, service, task))
    if waits or breakers.suspends(tx.breakers.get(service.id), service):
        task.desired_state = api.TaskState.READY
    return put(tx, task, service)


def predecessor(tx: ReadTx, service: api.Service, history: Sequence[api.Task]) -> api.Task | None:
    """Return the slot's newest task, or the older one that an update has not replaced."""
    if not history:
        return None
    last = max(history, key=lambda task: (tasks.is_running(task), tasks.since(task)))
    is_kept = versions.outlasts_failed_update(service, last) and is_dirty(
        service, last, tx.nodes.get(last.node_id)
    )
    return last if is_kept else _lost_beside_update(tx, service, history) or slots.newest(history)


def _lost_beside_update(
    tx: ReadTx, service: api.Service, history: Sequence[api.Task]
) -> api.Task | None:
    """Return the old task that was lost with its node while its successor was starting."""
    outdated = [task for task in history if is_dirty(service, task, tx.nodes.get(task.node_id))]
    if not outdated:
        return None
    old = slots.newest(outdated)
    has_overlapped = tasks.since(old) >= tasks.created(slots.newest(history))
    is_kept = versions.awaits_its_turn(service, old) or versions.outlasts_failed_update(
        service, old
    )
    is_lost = causes.was_lost(old, tx.nodes.get(old.node_id))
    return old if has_overlapped and is_kept and is_lost else None


def inherit(case: versions.Situation) -> None:
    """Give a new task its release, and make it continue from the previous task of its slot."""
    task, (version, reason) = case.task, versions.choose(case)
    if reason is not versions.Reason.CURRENT:
        model = template(version, get_cluster(case.tx), case.now)
        for name in ("spec", "spec_version", "service_annotations", "log_driver", "endpoint"):
            task.ClearField(name)
            if model.HasField(name):
                getattr(task, name).CopyFrom(getattr(model, name))
    elif _continues_update(case):
        mark_update(task, case.service)
    builds.instruct(case.tx, case.service, task)
    if case.previous:
        affinity.inherit(task, case.previous)
        start_order.mark_start_reason(task, case.previous, case.service)
        failures.inherit(task, case.previous)
        early_crashes.inherit(task, case.previous)
        if case.purpose is Purpose.RESTART:
            loops.inherit(task, case.previous, case.service)
        if case.purpose is Purpose.RESTART or moves.is_for_memory(case.previous):
            loops.inherit_memory_restarts(task, case.previous)
        _observations.inherit(task, case.previous)


def _continues_update(case: versions.Situation) -> bool:
    """Return whether the task has to show, in place of an interrupted one, that an update works."""
    if case.previous is None or not case.resumes:
        return False
    update = canaries.as_update(case.service)
    return services.update_in_progress(update) and belongs_to_update(case.previous, update)


def put(tx: WriteTx, task: api.Task, service: api.Service) -> api.Task:
    """Store a new task, and move it directly to PENDING if it needs no allocation.

    Watchers still see both states, but the store writes only one row. A task with unmet
    dependencies gets desired state READY.
    """
    if _is_skipped(tx, task, service):  # Every client reads the result from the tasks.
        task.status.state, task.status.message = api.TaskState.COMPLETE, SKIPPED_MESSAGE
        task.desired_state = target_state(service)
        return tx.tasks.create(task)
    if exclusive.is_never_repeated(tx, service):
        TaskLabel.RUNS_ONCE.write(task, True)
    if start_order.blocking_dependencies(tx, service, task):
        task.desired_state = api.TaskState.READY
    affinity.recall(tx, task)
    colocation.mark(tx, task, service)
    stored = tx.tasks.create(task)
    # A task that keeps an older version may have ports or networks that the service has dropped.
    has_addresses = task.spec.networks or private_networks.is_private(task)
    if services.needs_allocation(service) or has_addresses or task.endpoint.spec.ports:
        return stored
    pending = tx.tasks.copy(stored.id)
    pending.status.state = api.TaskState.PENDING
    pending.status.message = pending.status.message.replace(CREATED, PENDING_MESSAGE, 1)
    return tx.tasks.update(pending)


def _is_skipped(tx: ReadTx, task: api.Task, service: api.Service) -> bool:
    """Return whether a rollback completes the task. A node that has joined since still runs it."""
    if not runs.is_skipped(service):
        return False
    node = tx.nodes.get(task.node_id) if services.is_global_job(service) else None
    restored_at = times.seconds(service.job_status.last_execution)
    return node is None or times.seconds(node.meta.created_at) <= restored_at


def target_state(service: api.Service) -> api.TaskState.ValueType:
    """Return the desired state of the service's tasks once they are allowed to start."""
    return api.TaskState.COMPLETE if services.is_job(service) else api.TaskState.RUNNING


def mark_update(task: api.Task, service: api.Service) -> None:
    """Label a task as part of the current update, so that its failure counts against it."""
    TaskLabel.UPDATE.write(task, service.spec_version.index)


def belongs_to_update(task: api.Task, service: api.Service) -> bool:
    """Return whether the service's current update created or reloaded the task."""
    if TaskLabel.UPDATE.read(task) != service.spec_version.index:
        return False
    started_at = times.seconds(service.update_status.started_at)
    if max(tasks.created(task), TaskLabel.RELOAD.read(task)) >= started_at:
        return True
    # After the clock was set back, a task that was written since the start has an earlier time.
    # So has the service, once the update has changed its status message.
    before = started_at - MAX_SKEW_SECONDS
    is_later = task.meta.version.index > service.meta.version.index
    is_candidate = is_later or times.seconds(service.meta.updated_at) < before
    return is_candidate and times.seconds(task.meta.updated_at) < before


def _log_driver(spec: api.TaskSpec, cluster: api.Cluster | None) -> api.Driver | None:
    if spec.HasField("log_driver"):
        return spec.log_driver
    if cluster is not None and cluster.spec.task_defaults.HasField("log_driver"):
        return cluster.spec.task_defaults.log_driver
    return None

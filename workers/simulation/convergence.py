"""Checks that the cluster has converged to its specs.

A slot may be empty if no node has capacity for its task or its restart policy is exhausted.
"""

from collections.abc import Collection, Iterator, Mapping
from typing import Final

from swarmd import api
from swarmd.api import services, tasks
from swarmd.api.conditions import TaskCondition
from swarmd.api.task_labels import TaskLabel
from swarmd.rules import defaults
from swarmd.rules.jobs import runs
from swarmd.rules.lifecycle import dependencies, task_restarts
from swarmd.rules.releases import canaries
from swarmd.rules.runtime import replica_data
from workers.manager.common.placement import fit
from workers.manager.common.placement.dirty import is_dirty
from workers.simulation import coverage, maintenance, model, timetable
from workers.simulation.invariants import describe_task
from workers.simulation.model import ClusterModel

_State = api.UpdateStatus.UpdateState
_PAUSED: Final = frozenset({_State.PAUSED, _State.ROLLBACK_PAUSED})
_BUSY: Final = frozenset({_State.UPDATING, _State.ROLLBACK_STARTED})
_PENDING: Final = api.TaskState.PENDING
_REMOVE: Final = api.TaskState.REMOVE
_FREQUENT_SECONDS: Final = 21.0
_EMPTY_SLOT: Final = "slot is not restarted"
_Condition = api.RestartPolicy.RestartCondition


def find_differences(
    cluster: ClusterModel, running: Mapping[str, Collection[str]]
) -> Iterator[str]:
    """Yield each difference from the desired state. `running` lists the processes by host."""
    for node in cluster.nodes.values():
        if node.id in running and node.status.state != api.NodeStatus.State.READY:
            yield f"node {node.id[:6]} is running but not ready"
        needed = {
            attachment.network.id
            for task in cluster.tasks_on(node.id)
            for attachment in task.networks
        }
        needed |= {key for key, network in cluster.networks.items() if network.spec.ingress}
        if any(attachment.network.id not in needed for attachment in node.attachments):
            yield f"node {node.id[:6]} keeps an address on an unused network"
    for service in cluster.services.values():
        for message in _check_service(cluster, service):
            yield f"{service.spec.annotations.name}: {message}"
    for task in cluster.tasks.values():
        yield from _check_cleanup(cluster, task)
    yield from maintenance.find_unfinished(cluster)
    yield from _check_processes(cluster, running)


def _check_service(cluster: ClusterModel, service: api.Service) -> Iterator[str]:
    service_tasks = [task for task in cluster.tasks.values() if task.service_id == service.id]
    coverage.evaluate("converged")
    if runs.is_scheduled(service):
        yield from _check_idle_job(service, service_tasks)
        return
    live = [
        task
        for task in service_tasks
        if model.is_desired(task) and task.status.state <= model.RUNNING
    ]
    blocked = [task for task in live if _is_blocked(cluster, task)]
    if blocked:  # an earlier update's prepared task stays until the blocked update reaches its slot
        blocked += [
            task
            for task in live
            if cluster.is_standby(task) and task.spec_version != service.spec_version
        ]
    if blocked:
        coverage.exempt("converged", "task waits for a node, address or dependency")
    mode = service.spec.WhichOneof("mode")
    for task in live:
        if task.status.state != model.RUNNING and task not in blocked:
            yield f"{describe_task(task)} has not started"
        elif mode in ("replicated_job", "global_job") and task not in blocked:
            yield f"{describe_task(task)} has not completed"
    match mode:
        case "replicated":
            yield from _check_replicated(cluster, service, service_tasks, live)
        case "global":
            yield from _check_global(cluster, service, service_tasks)
        case "replicated_job":
            yield from _check_job(cluster, service, service_tasks)
        case _:
            pass
    yield from _check_update(cluster, service, live, blocked)


def _check_idle_job(service: api.Service, service_tasks: list[api.Task]) -> Iterator[str]:
    """Check that an idle scheduled job has no live tasks. See also `check_scheduled_jobs`."""
    for task in service_tasks if runs.is_idle(service) else ():
        if (
            model.is_desired(task)
            and task.status.state <= model.RUNNING
            and not tasks.is_failure_hook(task)
        ):
            yield f"{describe_task(task)} belongs to a finished run"


def check_scheduled_jobs(
    cluster: ClusterModel, due_times: timetable.DueTimes, since: float
) -> Iterator[str]:
    """Yield the outstanding work of scheduled jobs, given that faults stopped at `since`.

    Runs that were active at that time must have ended, and frequent jobs must have run again.
    """
    for job in filter(runs.is_scheduled, cluster.services.values()):
        name = job.spec.annotations.name
        service_tasks = [task for task in cluster.tasks.values() if task.service_id == job.id]
        has_node = any(fit.accepts_updates(job.spec.task, node) for node in cluster.nodes.values())
        is_blocked = any(_is_blocked(cluster, task) for task in service_tasks)
        if is_blocked or _has_unmet_dependency(cluster, job) or not has_node:
            coverage.exempt("converged", "run is blocked")
            continue
        is_old = (runs.last(job) or runs.Run()).started_at <= since
        if is_old and runs.active(job):
            yield f"{name}: the run has not finished: {job.update_status.message}"
        elif due_times.is_overdue(job):
            yield f"{name}: a run is overdue"
        elif is_old and timetable.next_after(job, since) < since + _FREQUENT_SECONDS:
            yield f"{name}: no run since the faults stopped"


def _check_replicated(
    cluster: ClusterModel, service: api.Service, service_tasks: list[api.Task], live: list[api.Task]
) -> Iterator[str]:
    replicas = service.spec.replicated.replicas
    filled = {task.slot for task in live}
    empty = {task.slot for task in _excused_tasks(cluster, service, service_tasks)} - filled
    if not len(filled) <= replicas <= len(filled) + len(empty):
        yield f"{len(filled)} slots are filled, {len(empty)} may be empty, expected {replicas}"
    elif len(filled) < replicas:
        coverage.exempt("converged", _EMPTY_SLOT)
    if len(live) > len(filled) and not _may_overlap(cluster, live):
        yield "a slot has two tasks"


def _excused_tasks(
    cluster: ClusterModel, service: api.Service, service_tasks: list[api.Task]
) -> list[api.Task]:
    """Return the tasks, including reaped ones, after which a slot may stay empty."""
    reaped = (task for key, slot in cluster.reaped.items() if key[0] == service.id for task in slot)
    final = [task for task in (*service_tasks, *reaped) if _may_be_final(service, task)]
    if not _has_unmet_dependency(cluster, service):
        return final
    # A task that is rejected while it waits for a dependency is replaced once that is met.
    return final + [task for task in service_tasks if task.desired_state == model.READY]


def _may_overlap(cluster: ClusterModel, live: list[api.Task]) -> bool:
    """Return whether an update is keeping old tasks while their replacements are blocked."""
    blocked = any(_is_blocked(cluster, task) for task in live)
    return blocked and (cluster.may_overlap(live) or any(map(cluster.is_standby, live)))


def _check_global(
    cluster: ClusterModel, service: api.Service, service_tasks: list[api.Task]
) -> Iterator[str]:
    constraints = service.spec.task.placement.constraints
    excused = {task.node_id for task in _excused_tasks(cluster, service, service_tasks)}
    for node in cluster.nodes.values():
        node_tasks = [task for task in service_tasks if task.node_id == node.id]
        live = [
            task
            for task in node_tasks
            if model.is_desired(task) and task.status.state <= model.RUNNING
        ]
        fits = model.meets_constraints(node, constraints)
        if len(live) > 1 and not _may_overlap(cluster, service_tasks):
            yield f"node {node.id[:6]} has two tasks"
        if live and not (fits and model.keeps_tasks(node)):
            yield f"node {node.id[:6]} has a task but is not eligible"
        is_empty = not live and fits and model.takes_tasks(node)
        if is_empty and coverage.applies("converged", {_EMPTY_SLOT: node.id in excused}):
            yield f"node {node.id[:6]} has no task"


def _check_job(
    cluster: ClusterModel, service: api.Service, service_tasks: list[api.Task]
) -> Iterator[str]:
    is_skipped = any(run.outcome == run.SKIPPED for run in service.runs.entries[-1:])
    if not coverage.applies("converged", {"a rollback skipped the job": is_skipped}):
        return
    iteration, spec = service.job_status.job_iteration.index, service.spec.replicated_job
    current = [task for task in service_tasks if task.job_iteration.index == iteration]
    completed = {task.slot for task in current if task.status.state == model.COMPLETE}
    abandoned = {task.slot for task in current if _may_be_final(service, task)} - completed
    waiting = {task.slot for task in current if _is_blocked(cluster, task)}
    if _has_unmet_dependency(cluster, service):
        # A task that ends while it waits for a dependency is replaced once that is met.
        waiting |= {task.slot for task in current if task.desired_state == model.READY} - abandoned
    is_saturated = spec.max_concurrent <= len(waiting)
    accounted = len(completed) + len(abandoned) + len(waiting)
    if accounted < spec.total_completions and not is_saturated:
        yield f"{len(completed)}/{spec.total_completions} completed, {len(abandoned)} abandoned"
    elif runs.active(service) and not waiting:
        yield "the run has no recorded outcome"


def _check_update(
    cluster: ClusterModel, service: api.Service, live: list[api.Task], blocked: list[api.Task]
) -> Iterator[str]:
    if service.spec.WhichOneof("mode") not in ("replicated", "global"):
        return
    live = [task for task in live if not canaries.excludes(service, task)]
    service = canaries.as_update(service)
    state = service.update_status.state if service.HasField("update_status") else None
    if state in _PAUSED or _waits_for_dependency(cluster, service):
        if state in _PAUSED | _BUSY or any(_is_outdated(cluster, service, task) for task in live):
            coverage.exempt("converged", "update is paused or waits for a dependency")
        return
    if state in _BUSY and not blocked:
        yield f"the update is still in progress: {service.update_status.message}"
    if blocked:
        return  # a blocked task delays the rest of the update
    for task in (task for task in live if _is_outdated(cluster, service, task)):
        key = cluster.slot_key(task)
        exemptions = {
            "node is paused": _keeps_old(service, cluster.nodes.get(task.node_id)),
            # If a new task fails permanently before the old one is stopped, the old one stays.
            "replacement failed": any(
                other.spec_version == service.spec_version and _may_be_final(service, other)
                for other in (*cluster.slot(key), *cluster.reaped[key])
            ),
        }
        if coverage.applies("converged", exemptions):
            yield f"{describe_task(task)} has an outdated spec"


def _is_outdated(cluster: ClusterModel, service: api.Service, task: api.Task) -> bool:
    return is_dirty(service, task, cluster.nodes.get(task.node_id))


def _keeps_old(service: api.Service, node: api.Node | None) -> bool:
    """Return whether the node is paused and therefore keeps its outdated global task."""
    paused = node is not None and node.spec.availability == api.NodeSpec.Availability.PAUSE
    return paused and service.spec.WhichOneof("mode") == "global"


def _may_be_final(service: api.Service, task: api.Task) -> bool:
    """Return whether the task was interrupted, or its policy may allow no further restart."""
    if task.desired_state == _REMOVE:
        return False
    is_lost = TaskLabel.RUNS_ONCE.is_set(task) and TaskLabel.NODE_LOST.is_set(task)
    if not model.is_desired(task) and (is_lost or task_restarts.is_cut_short(task)):
        return True
    if task.status.state <= model.RUNNING:
        return False
    return _policy_can_stop(service.spec.task, task) or _policy_can_stop(task.spec, task)


def _policy_can_stop(spec: api.TaskSpec, task: api.Task) -> bool:
    condition = defaults.restart_condition(spec)
    if condition == _Condition.NONE or spec.restart.max_attempts:
        return True
    return condition == _Condition.ON_FAILURE and task.status.state == model.COMPLETE


def _has_unmet_dependency(cluster: ClusterModel, service: api.Service) -> bool:
    required = dependencies.read(service.spec).items()
    runs_once = services.is_job(service) or dependencies.stays_completed(service)
    return any(
        not dependencies.is_met(condition, *cluster.find_service(name))
        or (runs_once and _has_outdated_task(cluster, name))
        for name, condition in required
    )


def _has_outdated_task(cluster: ClusterModel, name: str) -> bool:
    other, own = cluster.find_service(name)
    if other is None or services.is_job(other):
        return False
    desired = filter(model.is_desired, own)
    return any(is_dirty(other, task, cluster.nodes.get(task.node_id)) for task in desired)


def _waits_for_dependency(cluster: ClusterModel, service: api.Service) -> bool:
    """Return whether the update waits for a dependency, whose own update may never finish."""
    for name in dependencies.read(service.spec):
        other, _ = cluster.find_service(name)
        is_busy = other and other.update_status.state in _BUSY and not services.is_job(other)
        if is_busy or _has_outdated_task(cluster, name):
            return True
    return _has_unmet_dependency(cluster, service)


def _is_blocked(cluster: ClusterModel, task: api.Task) -> bool:
    """Return whether the task legitimately waits for a node, an address or a dependency."""
    if not model.is_desired(task) or task.status.state > model.RUNNING:
        return False
    if TaskCondition.DATA_WAIT.holds(task.status):
        return replica_data.used_by(task) in cluster.doubtful_data
    service = cluster.services.get(task.service_id)
    if (
        task.desired_state == model.READY
        and service is not None
        and _has_unmet_dependency(cluster, service)
    ):
        return True
    if task.status.state == api.TaskState.NEW:
        # The last address is reserved for a node.
        return any(cluster.free_addresses(config.target) <= 1 for config in task.spec.networks)
    if task.status.state != _PENDING or not model.is_desired(task):
        return False
    nodes = list(cluster.nodes.values())
    if node_id := task.node_id or cluster.pinned_node(task):
        nodes = [node for node in nodes if node.id == node_id]
    elif service is not None and dependencies.read(service.spec):  # It may share their localhost.
        host = TaskCondition.PINNED.detail(task.status).partition(" ")[0]
        nodes = [node for node in nodes if host in ("", node.description.hostname)]
    return not any(_fits(cluster, node, task) for node in nodes)


def _fits(cluster: ClusterModel, node: api.Node, task: api.Task) -> bool:
    # A task that was rejected while it waits for a dependency keeps its replica's reservation.
    held = [
        other
        for other in cluster.tasks.values()
        if other.node_id == node.id
        and other.desired_state == model.READY
        and other.status.state > model.RUNNING
    ]
    others = cluster.competitors(node.id, task)
    if not model.takes_tasks(node) or not model.meets_constraints(
        node, task.spec.placement.constraints
    ):
        return False
    ports = model.host_ports(task)
    if any(ports & model.host_ports(other) for other in others + held):
        return False
    attached = {attachment.network.id for attachment in node.attachments}
    needed = [
        attachment.network.id
        for attachment in task.networks
        if attachment.network.id not in attached
    ]
    if any(cluster.free_addresses(network_id) < 1 for network_id in needed):
        return False
    limit = task.spec.placement.max_replicas
    replicas = [
        other for other in others if other.service_id == task.service_id and model.is_desired(other)
    ]
    if limit and len(replicas) >= limit:
        return False
    return not model.insufficient_resource(node, others + held, task)


def _check_cleanup(cluster: ClusterModel, task: api.Task) -> Iterator[str]:
    if model.is_desired(task):
        if task.status.state > model.RUNNING and task.service_id not in cluster.services:
            yield f"{describe_task(task)} has no service"
        return
    if model.ASSIGNED <= task.status.state <= model.RUNNING and not cluster.is_lost(task.node_id):
        yield f"{describe_task(task)} is still stopping"
    ended = task.status.state >= model.COMPLETE or task.status.state < model.ASSIGNED
    if task.desired_state == _REMOVE and ended:
        yield f"{describe_task(task)} has not been deleted"


def _check_processes(
    cluster: ClusterModel, running: Mapping[str, Collection[str]]
) -> Iterator[str]:
    for node_id, processes in running.items():
        if node_id not in cluster.nodes:
            continue  # the response to its removal was lost, so its host was not powered off
        known = {
            task.id for task in cluster.tasks_on(node_id) if task.status.state == model.RUNNING
        }
        for task_id in [key for key in processes if key not in known]:
            yield f"task {task_id[:6]} runs on {node_id[:6]} but is not recorded as running"
        for task_id in known.difference(processes):
            yield f"task {task_id[:6]} does not run on {node_id[:6]}"

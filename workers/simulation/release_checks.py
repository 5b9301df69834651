"""The invariants of the release that a task gets, and of when it starts."""

from swarmd import api
from swarmd.api import services, tasks
from swarmd.api.task_labels import TaskLabel
from swarmd.rules.jobs import runs
from swarmd.rules.lifecycle import dependencies, stopping
from swarmd.rules.lifecycle.dependencies import Condition
from swarmd.rules.releases import canaries
from swarmd.rules.settings.options import Scope
from workers.manager.common.placement.dirty import is_dirty
from workers.simulation import coverage, model
from workers.simulation.invariants import Violations, describe_task
from workers.simulation.model import ClusterModel


def check_new_task(cluster: ClusterModel, task: api.Task) -> Violations:
    """Check that the release is not too old, nor that of a canary or a paused update."""
    service = cluster.services.get(task.service_id)
    if service is None:
        return
    if (worked := cluster.worked.get(service.id)) is not None and not tasks.is_failure_hook(task):
        coverage.evaluate("old-release")
        if model.release_of(task) not in cluster.releases[service.id][worked:]:
            yield "old-release", f"{describe_task(task)} gets a release that was replaced"
    if canaries.excludes(service, task):
        coverage.evaluate("canary")
        if task.spec == service.spec.task:
            yield "canary", f"{describe_task(task)} has the canary's spec, but is not a canary"
    elif _is_paused(service) and (outdated := _outdated_tasks(cluster, service)):
        yield from _check_paused_slot(cluster, service, task, outdated)


def _check_paused_slot(
    cluster: ClusterModel, service: api.Service, task: api.Task, outdated: list[api.Task]
) -> Violations:
    peers = cluster.slot_peers(task)
    if not all(_is_outdated(cluster, service, peer) for peer in peers):
        return  # the update has reached this slot
    is_new = task.spec_version == service.spec_version
    node = cluster.nodes.get(task.node_id)
    exemptions = {
        "container restarts": is_new
        and any(not tasks.is_host_process(peer) and _has_ended(cluster, peer) for peer in peers),
        "old version is rejected": is_new
        and any(peer.status.state == api.TaskState.REJECTED for peer in peers),
        "old version does not fit": is_new
        and node is not None
        and not all(model.meets_constraints(node, t.spec.placement.constraints) for t in outdated),
    }
    if coverage.applies("stays-paused", exemptions) and is_new:
        yield "stays-paused", f"{describe_task(task)} gets the spec of a paused update"


def _has_ended(cluster: ClusterModel, task: api.Task) -> bool:
    """Return whether a task has exited, or cannot stay on its node."""
    if tasks.is_terminal(task) or cluster.is_lost(task.node_id):
        return True
    return not model.keeps_tasks(cluster.nodes[task.node_id])


def check_user_change(cluster: ClusterModel, new: api.Service, old: api.Service) -> Violations:
    """Check that a change that replaces no task keeps the pause and the rollback target."""
    is_rollback = new.update_status.state == api.UpdateStatus.UpdateState.ROLLBACK_STARTED
    if not _is_paused(old) or is_rollback or _definition(new.spec) != _definition(old.spec):
        return
    current = [task for task in cluster.tasks.values() if task.service_id == old.id]
    current = list(filter(model.is_desired, current))
    has_recovered = bool(current) and all(
        tasks.is_running(task) and not _is_outdated(cluster, old, task) for task in current
    )
    if not coverage.applies("stays-paused", {"every replica is updated": has_recovered}):
        return
    name = new.spec.annotations.name
    if new.update_status != old.update_status:
        yield "stays-paused", f"{name} is resumed by a change that replaces no task"
    if _definition(new.previous_spec) != _definition(old.previous_spec):
        yield "stays-paused", f"{name} has another rollback target"


def check_dependencies(cluster: ClusterModel, task: api.Task) -> Violations:
    """Check that a starting task's release has had its dependencies, and a new replica has them."""
    release, service = model.release_of(task), cluster.services.get(task.service_id, api.Service())
    current = dependencies.read(service.spec)
    for name in filter(current.__contains__, cluster.needs.get(release, ())):
        is_met = cluster.is_met(name, current[name])
        message = f"{describe_task(task)} starts before {name} is {current[name]}"
        is_new_replica = not TaskLabel.START_REASON.is_set(task)
        if is_new_replica and current[name] is not Condition.COMPLETED:
            coverage.evaluate("waits")
            if not is_met:
                yield "waits", message
        coverage.evaluate("new-release")
        if not (is_met or (name, release) in cluster.cleared):
            yield "new-release", message


def check_start(cluster: ClusterModel, task: api.Task) -> Violations:
    """Check that the first task of a scheduled run starts with the job's spec."""
    service = cluster.services.get(task.service_id)
    if service is None or not runs.has_schedule(service) or tasks.is_failure_hook(task):
        return
    # The ledger checks the run's later tasks. The task that one retries may have been reaped.
    has_begun = TaskLabel.RESTART_ATTEMPT.is_set(task) or any(
        other.id != task.id and other.job_iteration == task.job_iteration
        for other in cluster.find_service(service.spec.annotations.name)[1]
    )
    started = api.ServiceSpec(annotations=task.service_annotations, task=task.spec)
    current = api.ServiceSpec(annotations=service.spec.annotations, task=service.spec.task)
    is_stale = _definition(started, Scope.PROCESS) != _definition(current, Scope.PROCESS)
    # `old-release` and `new-release` check the spec that it gets meanwhile.
    is_migrating = not all(
        cluster.is_met(name, Condition.COMPLETED) for name in dependencies.awaited([service])
    )
    exemptions = {"run has begun": has_begun, "during a migration": is_migrating}
    if coverage.applies("run-spec", exemptions) and is_stale:
        yield "run-spec", f"{describe_task(task)} starts with an earlier spec"


def _definition(spec: api.ServiceSpec, *scopes: Scope) -> tuple[object, ...]:
    """Return the parts of a spec whose change can replace tasks."""
    spec = stopping.started(spec)
    return spec.task, spec.endpoint, model.fixed_options(spec.annotations, *(scopes or Scope))


def _is_paused(service: api.Service) -> bool:
    is_update = not services.is_job(service) and not canaries.is_active(service)
    return is_update and services.update_paused(service)


def _outdated_tasks(cluster: ClusterModel, service: api.Service) -> list[api.Task]:
    """Return the replicas that the update has not reached."""
    return [
        task
        for task in cluster.tasks.values()
        if task.service_id == service.id
        and model.is_desired(task)
        and _is_outdated(cluster, service, task)
    ]


def _is_outdated(cluster: ClusterModel, service: api.Service, task: api.Task) -> bool:
    return is_dirty(service, task, cluster.nodes.get(task.node_id))

"""Start-order dependencies between services.

The label `swarmd.depends-on=db=healthy,migrate=completed` lists services and conditions; the
default condition is `started`. Running tasks are not stopped if a dependency fails later.
"""

from collections.abc import Collection, Iterable, Iterator, Mapping
from graphlib import CycleError, TopologicalSorter
from typing import Final

from swarmd import api
from swarmd.api import conditions, services, tasks
from swarmd.api.task_labels import TaskLabel
from swarmd.rules import defaults, supervisor_programs
from swarmd.rules.jobs import runs
from swarmd.rules.lifecycle import stopping
from swarmd.rules.settings import options
from swarmd.rules.settings.option_types import Condition as Condition  # noqa: PLC0414 - re-exported

_RUNNING: Final = api.TaskState.RUNNING
_COMPLETE: Final = api.TaskState.COMPLETE
_STARTED: Final = (api.TaskState.STARTING, _RUNNING, _COMPLETE, api.TaskState.FAILED)


def read(spec: api.ServiceSpec) -> dict[str, Condition]:
    """Return the condition that each dependency must meet, by service name."""
    return dict(options.of_service(spec).depends_on)


def to_label(wanted: Mapping[str, Condition]) -> str:
    return ",".join(f"{name}={condition}" for name, condition in sorted(wanted.items()))


def is_met(condition: Condition, one: api.Service | None, found: Iterable[api.Task]) -> bool:
    """Return whether a service and its tasks meet the condition.

    A service that is missing, scaled to zero or scheduled never blocks its dependents. One that
    is stopped only blocks those that wait for its completion. One that is rejected has started.
    A run that a rollback repeats has completed even if it fails.
    """
    service = one  # the parameter names are public
    if service is None or runs.is_scheduled(service):
        return True
    if services.is_replicated(service) and not service.spec.replicated.replicas:
        return True
    if condition is not Condition.COMPLETED and stopping.is_stopped(service.spec):
        return True
    runs_at_boot = options.of_service(service.spec).run_at_boot
    service_tasks = [
        task
        for task in found
        if not (
            TaskLabel.SUPERSEDED.read(task) or (runs_at_boot and tasks.exited_before_boot(task))
        )
    ]
    if condition is Condition.COMPLETED:
        current = [task for task in service_tasks if _is_current(task, service)]
        may_fail = runs.is_restored(service) and not runs_at_boot
        return _has_completed(service, current) or (may_fail and any(map(_has_failed, current)))
    if tasks.are_all_stopped(service, service_tasks):
        return True
    states = _STARTED if condition is Condition.STARTED else (_RUNNING, _COMPLETE)
    return any(
        (task.status.state in states or (condition is Condition.STARTED and _cannot_run(task)))
        and not tasks.was_interrupted(task)
        and not tasks.is_unreachable(task)
        and (condition is Condition.STARTED or not conditions.is_unhealthy(task.status))
        and (tasks.is_running(task) or _is_current(task, service))
        for task in service_tasks
    )


def skips_rollbacks(service: api.Service, *earlier: api.ServiceSpec) -> bool:
    """Return whether a rollback leaves a job or migration out. Its spec may predate the option."""
    if options.of_service(service.spec).run_at_boot:
        return False  # Only a task that has run on a node runs again at its boot.
    if not (services.is_job(service) or stays_completed(service)):
        return False
    values = {options.of_service(spec).skip_on_rollback for spec in (service.spec, *earlier)}
    return True in values or not (False in values or runs.follows_docker(service))


def stays_completed(service: api.Service) -> bool:
    """Return whether a service that is not a job can be a migration."""
    restarts = defaults.restart_condition(service.spec.task) == api.RestartPolicy.ANY
    return services.is_replicated(service) and not restarts


def _has_failed(task: api.Task) -> bool:
    return tasks.has_outcome(task) and task.status.state != _COMPLETE


def _cannot_run(task: api.Task) -> bool:
    """Return whether the task was rejected, and no longer waits for dependencies of its own."""
    is_rejected = task.status.state == api.TaskState.REJECTED and not tasks.is_excused(task)
    return is_rejected and task.desired_state > api.TaskState.READY


def _is_current(task: api.Task, service: api.Service) -> bool:
    """Return whether the task belongs to the service's current spec or job iteration."""
    if services.is_job(service):
        return task.job_iteration.index == services.job_iteration(service)
    return task.spec == service.spec.task


def _has_completed(service: api.Service, current_tasks: Collection[api.Task]) -> bool:
    completed = [task for task in current_tasks if task.status.state == _COMPLETE]
    if services.is_per_node(service):
        return bool(completed) and {task.node_id for task in completed} == {
            task.node_id for task in current_tasks
        }
    return len({task.slot for task in completed}) >= (
        service.spec.replicated_job.total_completions or service.spec.replicated.replicas
    )


def awaited(members: Iterable[api.Service]) -> set[str]:
    """Return the names of the services that have to complete before one of these starts."""
    return {
        name
        for service in members
        for name, condition in read(service.spec).items()
        if condition is Condition.COMPLETED
    }


def needs_success(spec: api.ServiceSpec, names: Collection[str]) -> bool:
    """Return whether a failure of one of the named services keeps this one from starting."""
    return any(
        name in names and condition is not Condition.STARTED
        for name, condition in read(spec).items()
    )


def describe_unmet(unmet: Mapping[str, Condition]) -> str:
    """Return a phrase such as "waits until db is healthy", or "" if nothing is unmet."""
    phrases = {
        Condition.STARTED: "has started",
        Condition.HEALTHY: "is healthy",
        Condition.COMPLETED: "has completed",
    }
    parts = [f"{name} {phrases[condition]}" for name, condition in sorted(unmet.items())]
    return f"waits until {' and '.join(parts)}" if parts else ""


def cycle(graph: Mapping[str, Collection[str]]) -> list[str]:
    """Return a dependency cycle in which each service depends on the next, or an empty list."""
    try:
        TopologicalSorter(graph).prepare()
    except CycleError as error:
        return list(reversed(error.args[1]))
    return []


def in_order(graph: Mapping[str, Collection[str]]) -> list[str]:
    """Sort an acyclic graph so that dependencies come first, breaking ties by name."""
    ordered: dict[str, None] = {}

    def add(name: str) -> None:
        if name in graph and name not in ordered:
            for dependency in sorted(graph[name]):
                add(dependency)
            ordered[name] = None

    for name in sorted(graph):
        add(name)
    return list(ordered)


def dependents_first(by_name: Mapping[str, api.Service]) -> Iterator[list[api.Service]]:
    """Yield batches of services in stop order, with dependents before their dependencies.

    The programs of a supervisord.conf stop in the reverse order of their priorities.
    """
    remaining = dict(sorted(by_name.items()))
    graph = {name: read(service.spec) for name, service in remaining.items()}
    ranked = ((supervisor_programs.rank_of(service), name) for name, service in remaining.items())
    ranks = sorted((rank, name) for rank, name in ranked if rank)
    while remaining:
        needed = {other for name in remaining for other in graph[name]}
        ranks = [(rank, name) for rank, name in ranks if name in remaining]
        highest = {rank.stack: rank for rank, _ in ranks}
        needed.update(name for rank, name in ranks if rank != highest[rank.stack])
        batch = [name for name in remaining if name not in needed] or list(remaining)
        yield [remaining.pop(name) for name in batch]


def dependents(members: Iterable[api.Service]) -> dict[str, set[str]]:
    """Return the names of the services that depend directly on each service."""
    graph: dict[str, set[str]] = {}
    for service in members:
        for name in read(service.spec):
            graph.setdefault(name, set()).add(service.spec.annotations.name)
    return graph


def reachable(graph: Mapping[str, Collection[str]], start: str) -> set[str]:
    """Return the names that are one or more edges away from `start`."""
    found, queue = set[str](), [start]
    while queue:
        added = set(graph.get(queue.pop(), ())) - found
        found |= added
        queue += added
    return found

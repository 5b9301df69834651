"""Validation of service specs.

The first problem is reported, in SwarmKit's order: annotations, task, mode, update, endpoint. As in
SwarmKit, the rollback config is not validated, so clients may send arbitrary values.
"""

from collections.abc import Callable, Mapping
from typing import Final

from swarmd import api
from swarmd.api import nodes, services, tasks
from swarmd.errors import (
    FailedPreconditionError,
    InvalidArgumentError,
    ResourceExhaustedError,
    Status,
    SwarmError,
)
from swarmd.rules import labels
from swarmd.rules.jobs import schedules
from swarmd.rules.labels import CRON
from swarmd.rules.lifecycle import dependencies, node_loss
from swarmd.rules.networking import domains
from swarmd.rules.releases import artifacts
from swarmd.rules.runtime import host_tasks
from swarmd.rules.settings import options
from swarmd.rules.settings.option_types import NodeLoss
from swarmd.store import ReadTx, by
from swarmd.store.transaction import MAX_BYTES
from workers.manager.control import names, port_checks, task_checks
from workers.manager.control.durations import InvalidDurationError, nanos

_MAX_COUNT: Final = (1 << 63) - 1  # larger counts are negative numbers that wrapped around

# Updating a service or replacing a task writes the old and new specs in one transaction.
_MAX_SPEC_BYTES: Final = MAX_BYTES // 2 - 8_192
_COUNTS: Final[Mapping[str, Callable[[api.ServiceSpec], int]]] = {
    "replicas": lambda spec: spec.replicated.replicas,
    "completions": lambda spec: spec.replicated_job.total_completions,
}


class UnreadableSpecError(SwarmError):
    """An invalid update delay, which SwarmKit rejects while unmarshalling the request."""

    status = Status.INTERNAL


def check_service_spec(spec: api.ServiceSpec) -> None:
    """Validate the service spec, raising a SwarmError for the first problem."""
    _check_readable(spec)
    names.check_dns_name(spec.annotations)
    task_checks.check_task_spec(spec.task)
    _check_mode(spec)
    if spec.WhichOneof("mode") in ("replicated_job", "global_job"):
        _check_job(spec)
    else:
        _check_update(spec.update)
    domains.check_spec(spec)
    port_checks.check_endpoint(spec.endpoint)


def check_size(spec: api.ServiceSpec, old: api.ServiceSpec | None = None) -> None:
    """Reject a spec that is too large or requests too many tasks.

    A service that predates the limits can still be updated as long as it does not grow.
    """
    size = spec.ByteSize()
    if size > max(_MAX_SPEC_BYTES, old.ByteSize() if old is not None else 0):
        raise ResourceExhaustedError(
            f"service spec of {size} bytes is too large: the maximum is {_MAX_SPEC_BYTES}; move"
            " large values into configs"
        )
    for noun, count_of in _COUNTS.items():
        count = count_of(spec)
        if count > max(services.MAX_TASKS, count_of(old) if old is not None else 0):
            raise InvalidArgumentError(
                f"{count} {noun} exceed the maximum of {services.MAX_TASKS} per service"
            )


def check_host_process(
    spec: api.ServiceSpec, old: api.ServiceSpec | None = None, *, networked: bool
) -> None:
    """Reject a host process that no node can run, unless `old` had the same problem.

    `networked` indicates whether any node supports overlay networks.
    """
    problem = _find_host_problem(spec, networked=networked)
    if problem and (old is None or _find_host_problem(old, networked=networked) != problem):
        raise InvalidArgumentError(problem)


def check_schedule(spec: api.ServiceSpec, now: float, old: api.ServiceSpec | None = None) -> None:
    """Reject an invalid schedule, unless `old` had the same problem."""
    values = options.of_service(spec)
    if values.skip_on_rollback and values.run_at_boot:
        raise InvalidArgumentError(
            "swarmd.skip-on-rollback cannot be combined with swarmd.run-at-boot: remove one of them"
        )
    if values.run_at_boot and CRON in spec.annotations.labels:
        raise InvalidArgumentError(
            "swarmd.run-at-boot cannot be combined with a schedule: use a second job for the boot"
        )
    problem = _capture_error(lambda: schedules.check(spec, now))
    if problem and (old is None or _capture_error(lambda: schedules.check(old, now)) != problem):
        raise InvalidArgumentError(problem)


def _find_host_problem(spec: api.ServiceSpec, *, networked: bool) -> str:
    labels, ports = spec.annotations.labels, spec.endpoint.ports
    return _capture_error(
        lambda: host_tasks.check_spec(spec.task, ports, labels, networked=networked)
    ) or _capture_error(lambda: artifacts.check_spec(spec))


def _capture_error(check: Callable[[], None]) -> str:
    try:
        check()
    except InvalidArgumentError as error:
        return str(error)
    return ""


def _check_readable(spec: api.ServiceSpec) -> None:
    for config in (spec.update, spec.rollback):
        try:
            nanos(config.delay)
        except InvalidDurationError as error:
            raise UnreadableSpecError(f"error unmarshalling request: {error}") from error


def _check_mode(spec: api.ServiceSpec) -> None:
    if spec.WhichOneof("mode") is None:
        raise InvalidArgumentError("Unrecognized service mode")
    if spec.replicated.replicas > _MAX_COUNT:
        raise InvalidArgumentError("Number of replicas must be non-negative")
    if spec.replicated_job.max_concurrent > _MAX_COUNT:
        raise InvalidArgumentError("Maximum concurrent jobs must not be negative")
    if spec.replicated_job.total_completions > _MAX_COUNT:
        raise InvalidArgumentError("Total completed jobs must not be negative")


def _check_job(spec: api.ServiceSpec) -> None:
    """Reject an update config, because changing a job starts a new iteration instead."""
    if spec.HasField("update"):
        raise InvalidArgumentError("Jobs may not have an update config")


def _check_update(config: api.UpdateConfig) -> None:
    if nanos(config.delay) < 0:
        raise InvalidArgumentError("TaskSpec: update-delay cannot be negative")
    if nanos(config.monitor) < 0:
        raise InvalidArgumentError("TaskSpec: update-monitor cannot be negative")
    if not 0 <= config.max_failure_ratio <= 1:
        raise InvalidArgumentError(
            "TaskSpec: update-maxfailureratio cannot be less than 0 or bigger than 1"
        )


def check_dependencies_exist(tx: ReadTx, spec: api.ServiceSpec) -> None:
    for other in dependencies.read(spec):
        if other != spec.annotations.name and not tx.services.find(by.name(other)):
            raise InvalidArgumentError(f"{labels.DEPENDS_ON}: service {other} not found")


def check_no_cycle(tx: ReadTx, spec: api.ServiceSpec) -> None:
    name, required = spec.annotations.name, dependencies.read(spec)
    graph, queue = {name: list(required)}, list(required)
    while queue:
        if (other := queue.pop()) not in graph:
            found = tx.services.find(by.name(other))
            graph[other] = _read_dependencies(found[0].spec) if found else []
            queue += graph[other]
    if path := dependencies.cycle(graph):
        raise InvalidArgumentError(f"{labels.DEPENDS_ON}: dependency cycle: {' -> '.join(path)}")


def _read_dependencies(spec: api.ServiceSpec) -> list[str]:
    try:
        return list(dependencies.read(spec))
    except InvalidArgumentError:  # an early release has stored it
        return []


def check_node_loss(tx: ReadTx, service: api.Service, old: api.Service | None) -> None:
    """Reject options that would be ignored, and a change that could not take effect."""
    if not service.spec.annotations.labels:
        return
    problem = _find_conflict(service)
    if problem and (old is None or _find_conflict(old) != problem):
        raise InvalidArgumentError(problem)
    was_set = old is None or node_loss.is_at_most_one(old.spec)
    if not was_set and node_loss.is_at_most_one(service.spec):
        _check_reachable(tx, service)


def _find_conflict(service: api.Service) -> str:
    values = options.of_service(service.spec)
    policy, delay = options.OPTIONS["node_loss"].label, options.OPTIONS["node_loss_delay"].label
    if node_loss.explicit_delay(service.spec) and values.node_loss is not NodeLoss.REPLACE:
        return f"{delay} cannot be combined with {policy}={values.node_loss}: remove one of them"
    if services.is_job(service) and values.node_loss is NodeLoss.NEVER:
        return f"{policy}=never is not supported for jobs: remove it, or use {policy}=at-most-one"
    return ""


def _check_reachable(tx: ReadTx, service: api.Service) -> None:
    """Reject an update that would stop a replica and then wait for a node that is down."""
    if services.is_per_node(service):
        return
    for task in tx.tasks.find(by.service(service.id)):
        node = tx.nodes.get(task.node_id)
        if node is not None and nodes.is_down(node) and node_loss.runs_without_lease(task, node):
            raise FailedPreconditionError(
                f"cannot enable at-most-one: task {tasks.name(task)} may still be running on"
                f" {node.description.hostname or node.id}, which is down. Wait until that node"
                " returns, or power it off and remove it"
            )

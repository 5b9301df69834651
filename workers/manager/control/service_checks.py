"""Is this service spec sound (pure).

The first fault found is the one told, in SwarmKit's order: annotations, task, mode, update,
endpoint. The rollback config is not looked at; SwarmKit does not either, and clients send any.
"""

from collections.abc import Callable, Mapping
from typing import Final

from swarmd import api
from swarmd.api import host_tasks, schedules, services
from swarmd.errors import InvalidArgumentError, ResourceExhaustedError, Status, SwarmError
from swarmd.store.transaction import MAX_BYTES
from workers.manager.control import names, port_checks, task_checks
from workers.manager.control.durations import InvalidDurationError, nanos

_MOST_COUNT: Final = (1 << 63) - 1  # counts above are negative ones, sent by a careless client

# When a service is updated, or a task replaced, the new and the old are written in one change.
_MOST_BYTES: Final = MAX_BYTES // 2 - 8_192
_COUNTS: Final[Mapping[str, Callable[[api.ServiceSpec], int]]] = {
    "replicas": lambda spec: spec.replicated.replicas,
    "completions": lambda spec: spec.replicated_job.total_completions,
}


class UnreadableSpecError(SwarmError):
    """To SwarmKit an update delay is a number: anything else fails while the call is read."""

    status = Status.INTERNAL


def check_service_spec(spec: api.ServiceSpec) -> None:
    """Raises a SwarmError that names the first fault."""
    _check_readable(spec)
    names.check_dns_name(spec.annotations)
    task_checks.check_task_spec(spec.task)
    _check_mode(spec)
    if spec.WhichOneof("mode") in ("replicated_job", "global_job"):
        _check_job(spec)
    else:
        _check_update(spec.update)
    port_checks.check_endpoint(spec.endpoint)


def check_size(spec: api.ServiceSpec, old: api.ServiceSpec | None = None) -> None:
    """Raises a SwarmError for a service that is too large, or asks for too many tasks.

    One that was so already, since before there was a limit, may change otherwise or shrink.
    """
    size = spec.ByteSize()
    if size > max(_MOST_BYTES, old.ByteSize() if old is not None else 0):
        raise ResourceExhaustedError(
            f"a service of {size} bytes is too large: {_MOST_BYTES} is the most; large values"
            " belong into configs"
        )
    for what, count_of in _COUNTS.items():
        count = count_of(spec)
        if count > max(services.MAX_TASKS, count_of(old) if old is not None else 0):
            raise InvalidArgumentError(
                f"{count} {what} are more than a cluster can hold: {services.MAX_TASKS} is the"
                " most for one service"
            )


def check_host_process(
    spec: api.ServiceSpec, old: api.ServiceSpec | None = None, *, networked: bool
) -> None:
    """Raises a SwarmError for host processes that no node can run.

    One that was so already may change otherwise, or shrink. `networked` says whether any node
    carries networks.
    """
    fault = _host_fault(spec, networked=networked)
    if fault and (old is None or _host_fault(old, networked=networked) != fault):
        raise InvalidArgumentError(fault)


def check_schedule(spec: api.ServiceSpec, now: float, old: api.ServiceSpec | None = None) -> None:
    """Raises a SwarmError for a schedule that cannot be kept, unless it was that already."""
    fault = _fault(lambda: schedules.check(spec, now))
    if fault and (old is None or _fault(lambda: schedules.check(old, now)) != fault):
        raise InvalidArgumentError(fault)


def _host_fault(spec: api.ServiceSpec, *, networked: bool) -> str:
    labels, ports = spec.annotations.labels, spec.endpoint.ports
    return _fault(lambda: host_tasks.check_spec(spec.task, ports, labels, networked=networked))


def _fault(check: Callable[[], None]) -> str:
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
    if spec.replicated.replicas > _MOST_COUNT:
        raise InvalidArgumentError("Number of replicas must be non-negative")
    if spec.replicated_job.max_concurrent > _MOST_COUNT:
        raise InvalidArgumentError("Maximum concurrent jobs must not be negative")
    if spec.replicated_job.total_completions > _MOST_COUNT:
        raise InvalidArgumentError("Total completed jobs must not be negative")


def _check_job(spec: api.ServiceSpec) -> None:
    """A job is not updated: a change makes a new iteration of it."""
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

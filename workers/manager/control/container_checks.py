"""Validation of container specs: templates, image, mounts and health check.

Agents expand templates. They are also expanded here with placeholder values, so that an invalid
template fails the request instead of every task.
"""

import json
from typing import Final

from google.protobuf.duration_pb2 import Duration

from swarmd import api
from swarmd.api.images import is_host, is_image_name
from swarmd.errors import InvalidArgumentError
from swarmd.rules.templates import TemplateError, context, expand_container
from workers.manager.control.durations import nanos

_MIN_PERIOD_NANOS: Final = 1_000_000  # a shorter health check period is assumed to be a mistake

# The placeholder has no service labels, so a template that uses one fails, as in SwarmKit.
_TASK: Final = api.Task(
    annotations=api.Annotations(name="taskname"),
    service_id="serviceid",
    service_annotations=api.Annotations(name="servicename"),
    slot=1,
    node_id="nodeid",
)
_NODE: Final = api.Node(
    description=api.NodeDescription(
        hostname="nodeHostname",
        platform=api.Platform(os="os", architecture="architecture"),
    )
)
_PROCESS: Final = api.Task(spec=api.TaskSpec(container=api.ContainerSpec(image="host")))
_PROCESS.MergeFrom(_TASK)
_CONTAINER_CONTEXT: Final = context(_TASK, _NODE)
_PROCESS_CONTEXT: Final = context(_PROCESS, _NODE, port=1)


def check_container(spec: api.TaskSpec) -> None:
    """Validate the container spec, raising a SwarmError for the first problem."""
    try:
        values = _PROCESS_CONTEXT if is_host(spec.container.image) else _CONTAINER_CONTEXT
        container = expand_container(spec.container, values)
    except TemplateError as error:
        raise InvalidArgumentError(str(error)) from error
    _check_image(container.image)
    _check_mounts(container)
    _check_health(container.healthcheck)


def _check_image(image: str) -> None:
    if not image:
        raise InvalidArgumentError("ContainerSpec: image reference must be provided")
    if not is_image_name(image):
        quoted = json.dumps(image, ensure_ascii=False)
        raise InvalidArgumentError(f"ContainerSpec: {quoted} is not a valid repository/tag")


def _check_mounts(container: api.ContainerSpec) -> None:
    seen: set[str] = set()
    for mount in container.mounts:
        if mount.target in seen:
            raise InvalidArgumentError(f"ContainerSpec: duplicate mount point: {mount.target}")
        seen.add(mount.target)


def _check_health(health: api.HealthConfig) -> None:
    _check_period("Interval", health.interval)
    _check_period("Timeout", health.timeout)
    _check_period("StartPeriod", health.start_period)
    _check_period("StartInterval", health.start_interval)
    if health.retries < 0:
        raise InvalidArgumentError("ContainerSpec: Retries in HealthConfig cannot be negative")


def _check_period(name: str, period: Duration) -> None:
    """Validate a health check period. Zero selects the default."""
    length = nanos(period)
    if length != 0 and length < _MIN_PERIOD_NANOS:
        raise InvalidArgumentError(f"ContainerSpec: {name} in HealthConfig cannot be less than 1ms")

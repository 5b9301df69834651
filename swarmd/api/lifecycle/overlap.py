"""Whether a replacement may start while the previous task is still running or stopping."""

from typing import Final

from swarmd import api
from swarmd.api import defaults, services, tasks
from swarmd.api.conditions import TaskLabel
from swarmd.api.runtime import data_locks, images
from swarmd.api.settings import options
from swarmd.api.settings.option_types import NodeLoss
from swarmd.api.settings.options import ServiceOptions

EXIT_SECONDS: Final = 3.0
"""How long after its stop signal an unhealthy task counts as hung."""
_LONG_GRACE_SECONDS: Final = 10.0


def must_finish(task: api.Task) -> bool:
    """Return whether the task is a job, or has data that a second run could damage."""
    values = options.of_task(task)
    has_data = _has_data(values, task.spec.container)
    return tasks.belongs_to_job(task) or (has_data and not values.shared_data)


def _has_data(values: ServiceOptions, container: api.ContainerSpec) -> bool:
    return (
        data_locks.has_data(values)
        or bool(values.writable_path)
        or any(mount.type != api.Mount.TMPFS and not mount.readonly for mount in container.mounts)
    )


def suits_start_first(spec: api.ServiceSpec) -> bool:
    """Return whether the service is a site whose old and new tasks have nothing in common.

    Clients then make start-first the default, so that an update or a drain fails no request.
    """
    values, container = options.of_service(spec), spec.task.container
    has_own_port = not images.is_host(container.image) or values.auto_port or values.private_network
    is_exclusive = (
        services.is_job(api.Service(spec=spec))
        or _has_data(values, container)
        or values.runtime_directory
        or values.node_loss is not NodeLoss.REPLACE
        or spec.task.resources.reservations.ByteSize()
        or any(port.publish_mode == port.HOST for port in spec.endpoint.ports)
    )
    return bool(values.domains) and has_own_port and not is_exclusive


def set_order(spec: api.ServiceSpec, kind: str, *, starts_first: bool) -> None:
    """Set the order of the `update` or `rollback` config, and create the config if necessary."""
    config = getattr(spec, kind)
    if not spec.HasField(kind):  # type: ignore[arg-type]
        config.parallelism = 1
    config.order = config.START_FIRST if starts_first else config.STOP_FIRST


def allows_early_replacement(task: api.Task) -> bool:
    """Return whether the spec allows replacing a hung task during a long grace period."""
    values = options.of_task(task)
    has_host_port = any(
        port.publish_mode == api.PortConfig.PublishMode.HOST and port.published_port
        for port in task.endpoint.ports
    )
    is_exclusive = (
        must_finish(task)
        or TaskLabel.EXCLUSIVE.is_set(task)
        or has_host_port
        or values.node_loss is not NodeLoss.REPLACE
        or values.runtime_directory
        or task.volumes
        or task.assigned_generic_resources
        or any(network.addresses for network in task.spec.networks)
    )
    return defaults.stop_grace(task.spec) > _LONG_GRACE_SECONDS and not is_exclusive

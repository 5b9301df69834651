"""Whether a replacement may start while processes of the previous task are still stopping."""

from typing import Final

from swarmd import api
from swarmd.api import defaults, tasks
from swarmd.api.conditions import TaskLabel
from swarmd.api.runtime import data_locks
from swarmd.api.settings import options
from swarmd.api.settings.option_types import NodeLoss

EXIT_SECONDS: Final = 3.0
"""How long after its stop signal an unhealthy task counts as hung."""
_LONG_GRACE_SECONDS: Final = 10.0


def must_finish(task: api.Task) -> bool:
    """Return whether the task is a job, or has data that a second run could damage."""
    values = options.of_task(task)
    has_data = (
        data_locks.has_data(values)
        or bool(values.writable_path)
        or any(
            mount.type != api.Mount.TMPFS and not mount.readonly
            for mount in task.spec.container.mounts
        )
    )
    return tasks.belongs_to_job(task) or (has_data and not values.shared_data)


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

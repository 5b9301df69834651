"""Which tasks a node may start after a boot, before a manager has confirmed them."""

from swarmd import api
from swarmd.api import tasks
from swarmd.rules.replicas import traits
from swarmd.rules.scheduling import mobility
from swarmd.rules.settings import options
from swarmd.rules.settings.option_types import NodeLoss


def may_resume(task: api.Task) -> bool:
    """Return whether the task cannot have moved, or its policy lets it run on two nodes."""
    if mobility.cannot_move(task):
        return True
    is_replica = tasks.belongs_to_service(task) and not tasks.belongs_to_job(task)
    has_volume = any(mount.type == mount.CLUSTER for mount in task.spec.container.mounts)
    has_data = has_volume or bool(traits.local_data(task))
    return is_replica and not has_data and options.of_task(task).node_loss is NodeLoss.REPLACE

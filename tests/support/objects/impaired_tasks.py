"""Tasks that are in the state RUNNING, but do not count as running."""

from swarmd import api
from swarmd.api import conditions
from swarmd.api.conditions import StopReason
from tests.support.objects import builders


def impaired_tasks(service: api.Service) -> tuple[api.Node, list[api.Task]]:
    """Return a down node, and an unhealthy, a terminating and an unreachable task."""
    down = builders.node(state=api.NodeStatus.State.DOWN)
    tasks = [builders.task(service, state=api.TaskState.RUNNING) for _ in range(3)]
    conditions.set_unhealthy(tasks[0].status, True)
    conditions.set_stop_reason(tasks[1].status, StopReason.EXTERNAL)
    tasks[2].node_id = down.id
    return down, tasks

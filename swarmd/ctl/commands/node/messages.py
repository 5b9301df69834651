"""Messages that explain the effect of changing a node."""

from swarmd import api
from swarmd.api.display.words import counted
from swarmd.ctl.client.resolve import display_name

_Availability = api.NodeSpec.Availability


def describe_change(node: api.Node, field: str, task_count: int, *, alone: bool) -> str:
    """Describe an availability or role change. `alone` means that no other node accepts tasks."""
    name = display_name(node)
    if field == "desired_role":
        role = "manager" if node.spec.desired_role == api.NodeRole.MANAGER else "worker"
        return f"{name} is becoming a {role}: check its progress with swarmctl node ls"
    if node.spec.availability == _Availability.ACTIVE:
        return f"{name} is active: it accepts tasks again"
    if not task_count:
        state = "paused" if node.spec.availability == _Availability.PAUSE else "drained"
        command = f"swarmctl node activate {name}"
        return f"{name} is {state}: it has no tasks and accepts none until you run {command}"
    tasks = counted(task_count, "task")
    if node.spec.availability == _Availability.PAUSE:
        return f"{name} is paused: {tasks} will keep running, but no new tasks will be scheduled"
    if alone:
        return (
            f"{name} is drained: {tasks} will stop, and no other node is available."
            f" To undo this, run swarmctl node activate {name}"
        )
    return f"{name} is drained: {tasks} will move to other nodes"

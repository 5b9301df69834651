"""Messages that explain the effect of changing a node."""

from collections.abc import Sequence
from typing import TYPE_CHECKING

from swarmd import api
from swarmd.ctl.client.resolve import display_name
from swarmd.ctl.command_line.warning import format_warning
from swarmd.ctl.output.table import printable
from swarmd.rules import defaults
from swarmd.rules.display.words import counted
from swarmd.rules.scheduling.mobility import is_pinned

if TYPE_CHECKING:
    from swarmd.api.protos.maintenance_pb2 import TaskChange

_Availability = api.NodeSpec.Availability


def describe_change(
    node: api.Node,
    field: str,
    wanted: Sequence[api.Task],
    *,
    alone: bool,
    plan: Sequence["TaskChange"] = (),
) -> str:
    """Describe an availability or role change. `alone` means that no other node accepts tasks."""
    name = display_name(node)
    if field == "desired_role":
        role = "manager" if node.spec.desired_role == api.NodeRole.MANAGER else "worker"
        return f"{name} is becoming a {role}: check its progress with swarmctl node ls"
    if node.spec.availability == _Availability.ACTIVE:
        return f"{name} is active: it accepts tasks again"
    if not wanted:
        state = "paused" if node.spec.availability == _Availability.PAUSE else "drained"
        command = f"swarmctl node activate {name}"
        return f"{name} is {state}: it has no tasks and accepts none until you run {command}"
    tasks = counted(len(wanted), "task")
    if node.spec.availability == _Availability.PAUSE:
        return f"{name} is paused: {tasks} will keep running, but no new tasks will be scheduled"
    if alone:
        return (
            f"{name} is drained: {tasks} will stop, and no other node is available."
            f" To undo this, run swarmctl node activate {name}"
        )
    staying = {change.task_id for change in plan if change.action == change.UNAVAILABLE}
    moving = sum(_can_move(task) and task.id not in staying for task in wanted)
    counts = {"will move to other nodes": moving, "cannot move and will stop": len(wanted) - moving}
    effects = (f"{counted(count, 'task')} {effect}" for effect, count in counts.items() if count)
    warnings = dict.fromkeys(
        printable(format_warning(f"moving {change.service_name}: {change.reason}"))
        for change in plan
        if change.action == change.MOVE and change.reason
    )
    return "\n".join([f"{name} is drained: {'; '.join(effects)}", *warnings])


def _can_move(task: api.Task) -> bool:
    """Return whether the task may run on another node. Only the scheduler knows if one fits."""
    restarts = defaults.restart_condition(task.spec) != api.RestartPolicy.NONE
    return task.slot > 0 and restarts and not is_pinned(task)

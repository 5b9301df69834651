"""What is said of nodes: what a command brings about (pure)."""

from swarmd import api
from swarmd.api.words import counted
from swarmd.ctl.client.resolve import display_name

_Availability = api.NodeSpec.Availability


def describe_change(node: api.Node, field: str, tasks: int, *, alone: bool) -> str:
    """After its availability or role was changed; `alone` where no other node takes tasks."""
    name = display_name(node)
    if field == "desired_role":
        role = "manager" if node.spec.desired_role == api.NodeRole.MANAGER else "worker"
        return f"{name} becomes a {role}: swarmctl node ls shows when it is one"
    if node.spec.availability == _Availability.ACTIVE:
        return f"{name} is active: it takes tasks again"
    if not tasks:
        word = "paused" if node.spec.availability == _Availability.PAUSE else "drained"
        back = f"swarmctl node activate {name}"
        return f"{name} is {word}: no task runs there, and none comes before {back}"
    there = counted(tasks, "task")
    if node.spec.availability == _Availability.PAUSE:
        return f"{name} is paused: {there} there {_verb(tasks, 'go')} on, new ones go elsewhere"
    if alone:
        return (
            f"{name} is drained: {there} there {_verb(tasks, 'stop')}, and no other node takes any."
            f" To go on here: swarmctl node activate {name}"
        )
    return f"{name} is drained: {there} there {_verb(tasks, 'move')} to other nodes"


def _verb(number: int, verb: str) -> str:
    if number != 1:
        return verb
    return f"{verb}es" if verb.endswith("o") else f"{verb}s"

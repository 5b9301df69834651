"""Builders for the scheduler tests."""

from collections import Counter
from collections.abc import Sequence
from typing import Any

from swarmd import api
from swarmd.rules.settings import kinds
from tests.support.objects import builders
from workers.manager.scheduler.node_set import NodeSet
from workers.manager.scheduler.placement import Placement


def node(name: str, *, engines: Sequence[str] = (), **fields: Any) -> api.Node:
    """Return a ready node whose ID is its name."""
    result = builders.node(name, **fields)
    result.id = name
    for engine in engines:
        result.description.engine.plugins.add(type="Engine", name=engine)
    if engines:
        kinds.describe(result.description)
    return result


def node_set(*nodes: api.Node) -> NodeSet:
    result = NodeSet()
    for member in nodes:
        result.put(member)
    return result


def tasks(count: int, *, image: str = "nginx", service_id: str = "web", **fields: Any):
    """Return identical pending tasks. `fields` sets TaskSpec fields other than the container."""
    spec = api.TaskSpec(container=api.ContainerSpec(image=image), **fields)
    return [
        api.Task(
            id=f"{service_id}-{number}",
            service_id=service_id,
            spec=spec,
            spec_version=api.Version(index=1),
            status=api.TaskStatus(state=api.TaskState.PENDING, message="pending task scheduling"),
            desired_state=api.TaskState.RUNNING,
        )
        for number in range(count)
    ]


def reserving(**resources: Any) -> dict[str, Any]:
    reservations = api.Resources(**resources)
    return {"resources": api.ResourceRequirements(reservations=reservations)}


def counts(placement: Placement) -> dict[str, int]:
    """Count the assigned tasks by node."""
    return dict(Counter(assignment.node.id for assignment in placement.assigned))

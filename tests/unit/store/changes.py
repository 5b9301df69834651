"""Hypothesis strategies for transactions, and a dict model that predicts their results."""

from dataclasses import dataclass, field
from typing import Any

from hypothesis import strategies as st

from swarmd import api
from swarmd.errors import SwarmError
from swarmd.store import WriteTx

IDS = [f"{letter}{number}" for letter in "ab" for number in range(4)]
NAMES = ["Web", "wEB", "db", "cache"]


@dataclass(frozen=True)
class Step:
    """One create, update or delete operation on the services or tasks table."""

    verb: str
    kind: str
    object_id: str
    name: str
    number: int


@dataclass(frozen=True)
class Plan:
    """One transaction. If `fails` is set, it raises after its last step."""

    steps: tuple[Step, ...]
    fails: bool = False


steps = st.builds(
    Step,
    verb=st.sampled_from(["create", "update", "update", "delete"]),
    kind=st.sampled_from(["services", "tasks"]),
    object_id=st.sampled_from(IDS),
    name=st.sampled_from(NAMES),
    number=st.integers(0, 3),
)
plans = st.builds(
    Plan, st.lists(steps, min_size=1, max_size=4).map(tuple), st.sampled_from([False] * 4 + [True])
)


class RejectedError(SwarmError):
    """A plan is invalid or was set to fail."""


@dataclass
class Model:
    """The expected state: a map from (kind, ID) to (name, number)."""

    objects: dict[tuple[str, str], tuple[str, int]] = field(default_factory=dict)

    def apply(self, plan: Plan) -> "Model":
        """Return the state after a plan, or raise RejectedError if the store must reject it."""
        objects = dict(self.objects)
        for step in plan.steps:
            key = (step.kind, step.object_id)
            if (key in objects) == (step.verb == "create"):
                raise RejectedError
            if step.verb == "delete":
                del objects[key]
                continue
            if step.kind == "services" and self._is_name_taken(objects, step):
                raise RejectedError
            objects[key] = (step.name, step.number)
        if plan.fails:
            raise RejectedError
        return Model(objects)

    @staticmethod
    def _is_name_taken(objects: dict[tuple[str, str], tuple[str, int]], step: Step) -> bool:
        return any(
            kind == "services" and object_id != step.object_id and name.lower() == step.name.lower()
            for (kind, object_id), (name, _) in objects.items()
        )


def apply_plan(plan: Plan, tx: WriteTx) -> int:
    """Apply a plan to a real transaction and return its version."""
    for step in plan.steps:
        table: Any = getattr(tx, step.kind)
        if step.verb == "delete":
            table.delete(step.object_id)
            continue
        new = build(step) if step.verb == "create" else table.copy(step.object_id)
        set_fields(new, step)
        getattr(table, step.verb)(new)
    if plan.fails:
        raise RejectedError
    return tx.version


def build(step: Step) -> Any:
    kind = api.Service if step.kind == "services" else api.Task
    return kind(id=step.object_id)


def set_fields(obj: Any, step: Step) -> None:
    if step.kind == "services":
        obj.spec.annotations.name = step.name
        obj.spec.replicated.replicas = step.number
    else:
        obj.service_id = step.name
        obj.slot = step.number
        obj.node_id = f"n{step.number % 2}"


def to_model(tx: Any) -> Model:
    """Convert a store view to a Model."""
    objects = {
        ("services", obj.id): (obj.spec.annotations.name, obj.spec.replicated.replicas)
        for obj in tx.services.find()
    }
    objects |= {("tasks", obj.id): (obj.service_id, obj.slot) for obj in tx.tasks.find()}
    return Model(objects)

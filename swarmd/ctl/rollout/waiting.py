"""Services whose tasks wait for others that they depend on, and how that is said."""

from collections import defaultdict
from collections.abc import Iterable

from swarmd import api
from swarmd.api import labels
from swarmd.ctl.client.connection import Control
from swarmd.ctl.client.resolve import list_named, list_tasks


async def get_dependency_waits(control: Control, services: Iterable[api.Service]) -> dict[str, str]:
    """By service, for whom its tasks wait; those of which none does are left out."""
    mine = [one for one in services if labels.DEPENDS_ON in one.spec.annotations.labels]
    if not mine:
        return {}
    # Few services have any, and each list would pay for the import.
    from swarmd.api import dependencies  # noqa: PLC0415

    wanted = {one.id: dependencies.read(one.spec) for one in mine}
    others = await list_named(control, "service", {name for on in wanted.values() for name in on})
    there = defaultdict(list)
    ids = {*wanted, *(one.id for one in others.values())}
    for task in await list_tasks(control, service_ids=sorted(ids)):
        there[task.service_id].append(task)
    found = {}
    for service_id, on in wanted.items():
        unmet = {
            name: condition
            for name, condition in on.items()
            if (one := others.get(name)) is not None
            and not dependencies.is_met(condition, one, there[one.id])
        }
        if unmet and any(one.desired_state == api.TaskState.READY for one in there[service_id]):
            found[service_id] = dependencies.describe_unmet(unmet)
    return found

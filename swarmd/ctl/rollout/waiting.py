"""Find services whose tasks are waiting for a dependency."""

from collections import defaultdict
from collections.abc import Iterable

from swarmd import api
from swarmd.api import labels
from swarmd.ctl.client.connection import Control
from swarmd.ctl.client.resolve import list_named, list_tasks


async def get_dependency_waits(control: Control, services: Iterable[api.Service]) -> dict[str, str]:
    """Describe the unmet dependencies of each waiting service, by service ID."""
    dependents = [
        service for service in services if labels.DEPENDS_ON in service.spec.annotations.labels
    ]
    if not dependents:
        return {}
    # Few services have dependencies, so avoid this import in ordinary list commands.
    from swarmd.api.lifecycle import dependencies  # noqa: PLC0415

    required = {service.id: dependencies.read(service.spec) for service in dependents}
    by_name = await list_named(
        control, "service", {name for conditions in required.values() for name in conditions}
    )
    tasks_by_service = defaultdict(list)
    ids = {*required, *(service.id for service in by_name.values())}
    for task in await list_tasks(control, service_ids=sorted(ids)):
        tasks_by_service[task.service_id].append(task)
    messages = {}
    for service_id, conditions in required.items():
        unmet = {
            name: condition
            for name, condition in conditions.items()
            if (service := by_name.get(name)) is not None
            and not dependencies.is_met(condition, service, tasks_by_service[service.id])
        }
        if unmet and any(
            task.desired_state == api.TaskState.READY for task in tasks_by_service[service_id]
        ):
            messages[service_id] = dependencies.describe_unmet(unmet)
    return messages

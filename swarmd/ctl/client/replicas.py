"""Resolve names such as `web` and `web.2` to a service and its current tasks."""

from dataclasses import dataclass

from swarmd import api
from swarmd.api import services, tasks
from swarmd.ctl.client.connection import Control
from swarmd.ctl.client.resolve import display_name, list_tasks, resolve
from swarmd.errors import FailedPreconditionError, NotFoundError
from swarmd.rules.lifecycle import stopping


@dataclass(frozen=True, slots=True)
class Selection:
    """A service, or one of its replicas."""

    name: str
    service: api.Service
    slot: int | str | None
    """The slot number, the node ID for a global service, or None for all replicas."""


async def select(control: Control, name: str, *, may_be_stopped: bool = False) -> Selection:
    """Resolve SERVICE, SERVICE.SLOT, or SERVICE.NODE for a global service.

    Raise if the service is stopped, unless it `may_be_stopped`.
    """
    service_name, dot, replica = name.partition(".")  # service names contain no dots
    try:
        service = await resolve(control, "service", service_name)
    except NotFoundError:
        raise NotFoundError("service", name) from None  # a suggestion must keep the slot
    if not may_be_stopped:
        require_started(service)
    if not dot:
        return Selection(name, service, None)
    if services.is_per_node(service):
        return Selection(name, service, (await resolve(control, "node", replica)).id)
    if not (replica.isascii() and replica.isdecimal() and len(replica) < 20):  # noqa: PLR2004 - uint64
        raise NotFoundError("replica", name)
    return Selection(name, service, int(replica))


async def selected_tasks(control: Control, selection: Selection) -> list[api.Task]:
    """Return the selected tasks, oldest first. Raise NotFoundError for an unknown replica."""
    selected = [
        task
        for task in await list_tasks(control, service_ids=[selection.service.id])
        if selection.slot in (None, task.slot, task.node_id)
    ]
    if not selected and selection.slot is not None:
        raise NotFoundError("replica", selection.name)
    return sorted(selected, key=tasks.created)


def require_started(service: api.Service) -> None:
    if stopping.is_stopped(service.spec):
        name = display_name(service)
        raise FailedPreconditionError(f"{name} is stopped: run `swarmd start {name}`")

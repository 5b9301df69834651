"""The service discovery record of a task, as built by managers and, during an outage, by agents."""

import copy
from collections.abc import Collection, Iterable
from typing import Final

from swarmd import api
from swarmd.api import conditions, networks, tasks
from swarmd.api.protos.discovery_pb2 import FoundTask
from swarmd.rules import templates

_SHORT_ID_LENGTH: Final = 12
_MAX_HOSTNAME_LENGTH: Final = 253


def of_task(
    task: api.Task, node: api.Node | None = None, status: api.TaskStatus | None = None
) -> FoundTask | None:
    """Return the task's record, or None if it is not on any of swarmd's overlay networks.

    A hostname that is a template is included only if the task's node is given. `status` overrides
    the task's own.
    """
    task_addresses = addresses(task.networks)
    if not task_addresses:
        return None
    status = status or task.status
    # A container always listens on the target ports of its service.
    ports = status.port_status.ports if tasks.is_host_process(task) else ()
    return FoundTask(
        id=task.id,
        service_id=task.service_id,
        slot=task.slot,
        node_id=task.node_id,
        addresses=task_addresses,
        chosen_ports={port.target_port: port.published_port for port in ports},
        names=filter(None, _names(task, status, node)),
        starting=status.state < api.TaskState.RUNNING,
        unhealthy=conditions.is_unhealthy(status),
    )


def healthy_services(records: Iterable[FoundTask]) -> set[str]:
    """Return the IDs of the services that have a healthy task."""
    return {record.service_id for record in records if not (record.starting or record.unhealthy)}


def route_unhealthy(records: Collection[FoundTask]) -> list[FoundTask]:
    """Return copies of the unhealthy tasks, which get traffic only if no replica is healthy.

    If all replicas fail, the cause is probably a dependency that not every request needs.
    """
    unhealthy = [copy.copy(record) for record in records if record.unhealthy]
    served = healthy_services(records) if unhealthy else ()
    for record in unhealthy:
        record.starting = record.service_id in served
    return unhealthy


def _names(task: api.Task, status: api.TaskStatus, node: api.Node | None) -> list[str]:
    if task.spec.HasField("attachment"):  # a standalone container on an attachable network
        aliases = [alias for attachment in task.networks for alias in attachment.aliases]
        return [task.spec.attachment.container_id[:_SHORT_ID_LENGTH], *aliases]
    container_id = "" if tasks.is_host_process(task) else status.container.container_id
    return [tasks.name(task), _hostname(task, node), container_id[:_SHORT_ID_LENGTH]]


def _hostname(task: api.Task, node: api.Node | None) -> str:
    hostname = task.spec.container.hostname
    if "{{" in hostname:
        if node is None:
            return ""
        # Managers expand this for every task, so the budget is much smaller than an agent's.
        budget = templates.Budget(steps=500, characters=10_000)
        try:
            hostname = templates.expand(hostname, templates.context(task, node), budget=budget)
        except templates.TemplateError:
            return ""
    return hostname if hostname.isascii() and len(hostname) <= _MAX_HOSTNAME_LENGTH else ""


def addresses(attachments: Iterable[api.NetworkAttachment]) -> dict[str, str]:
    """Return the IP addresses on swarmd's overlay networks, by network ID."""
    return {
        attachment.network.id: attachment.addresses[0].partition("/")[0]
        for attachment in attachments
        if is_managed(attachment)
    }


def is_managed(attachment: api.NetworkAttachment) -> bool:
    """Return whether the attachment has an address on a network that swarmd manages."""
    return attachment.network.driver_state.name == networks.NODES and bool(attachment.addresses)

"""The service discovery record of a task, as built by managers and, during an outage, by agents."""

from collections.abc import Iterable

from swarmd import api
from swarmd.api import networks, tasks
from swarmd.api.protos.discovery_pb2 import FoundTask


def of_task(task: api.Task) -> FoundTask | None:
    """Return the task's record, or None if it is not on any of swarmd's overlay networks."""
    task_addresses = addresses(task.networks)
    if not task_addresses:
        return None
    # A container always listens on the target ports of its service.
    ports = task.status.port_status.ports if tasks.is_host_process(task) else ()
    return FoundTask(
        id=task.id,
        service_id=task.service_id,
        slot=task.slot,
        node_id=task.node_id,
        addresses=task_addresses,
        chosen_ports={port.target_port: port.published_port for port in ports},
    )


def addresses(attachments: Iterable[api.NetworkAttachment]) -> dict[str, str]:
    """Return the IP addresses on swarmd's overlay networks, by network ID."""
    return {
        attachment.network.id: attachment.addresses[0].partition("/")[0]
        for attachment in attachments
        if attachment.addresses and attachment.network.driver_state.name == networks.NODES
    }

"""What a task may ask the server of names about: its stack, and its networks between nodes."""

from swarmd import api
from swarmd.api import labels, networks
from swarmd.state.dns_clients import DnsClient


def dns_client_for(task: api.Task) -> DnsClient | None:
    """None for a task that is on no such network; that of published ports has no names."""
    found = [
        one.network.id
        for one in task.networks
        if one.network.driver_state.name == networks.NODES and not networks.is_ingress(one.network)
    ]
    stack = task.service_annotations.labels.get(labels.STACK, "")
    return DnsClient(stack, found) if found else None

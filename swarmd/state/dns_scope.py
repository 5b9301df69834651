"""The DNS scope of a task: the stack and overlay networks in which it resolves names."""

from dataclasses import replace

from swarmd import api
from swarmd.api import networks
from swarmd.rules import labels
from swarmd.state.dns_clients import DnsClient


def dns_client_for(task: api.Task) -> DnsClient | None:
    """Return the task's DNS scope, or None if it has no overlay network other than ingress."""
    network_ids = [
        attachment.network.id
        for attachment in task.networks
        if attachment.network.driver_state.name == networks.NODES
        and not networks.is_ingress(attachment.network)
    ]
    stack = task.service_annotations.labels.get(labels.STACK, "")
    is_internal = all(attachment.network.spec.internal for attachment in task.networks)
    return DnsClient(stack, network_ids, is_internal) if network_ids else None


def container_dns_client(task: api.Task) -> DnsClient:
    """Return a container's scope. As in Docker, networks are searched by name, internal last."""
    client = dns_client_for(task) or DnsClient()
    specs = {attachment.network.id: attachment.network.spec for attachment in task.networks}
    order = {key: (spec.internal, spec.annotations.name) for key, spec in specs.items()}
    return replace(
        client,
        networks=sorted(client.networks, key=order.__getitem__),
        servers=tuple(task.spec.container.dns_config.nameservers),
    )

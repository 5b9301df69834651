"""Which services may reach each other at localhost, judging by their networks and dependencies."""

from collections.abc import Iterable, Iterator, Mapping
from collections.abc import Set as AbstractSet
from typing import NamedTuple

from swarmd import api
from swarmd.api import images, networks, services, tasks
from swarmd.rules import labels
from swarmd.rules.lifecycle import dependencies
from swarmd.rules.settings import options


class Link(NamedTuple):
    """A service, and a dependency for which the cluster gives it no name or port."""

    client: api.Service
    server: api.Service


class Separation(NamedTuple):
    """The names of a link's services, and of a host that runs only the client."""

    client: str
    server: str
    host: str

    def __str__(self) -> str:
        return f"{self.client} on {self.host} cannot reach {self.server} at localhost"


def find_links(members: Iterable[api.Service], all_networks: Iterable[api.Network]) -> list[Link]:
    """Return the dependencies between services that share only the host's network."""
    by_name = {service.spec.annotations.name: service for service in members}
    host_ids = {item.id for item in all_networks if item.spec.annotations.name == "host"}
    return [
        Link(client, server)
        for client in by_name.values()
        if labels.DEPENDS_ON in client.spec.annotations.labels
        and (_is_on_host(client.spec, host_ids) or options.of_service(client.spec).host_port)
        for server in _servers(client, by_name)
        if _is_on_host(server.spec, host_ids)
        and not networks.has_ingress_port(server.spec)  # every node forwards it
        and _network_ids(client.spec) & _network_ids(server.spec) <= host_ids
    ]


def _servers(client: api.Service, by_name: Mapping[str, api.Service]) -> Iterator[api.Service]:
    """Yield the dependencies that keep running. A migration stands for its own dependencies."""
    queue, seen = [client], {client.id}
    while queue:
        for name, condition in dependencies.read(queue.pop().spec).items():
            if (other := by_name.get(name)) is None or other.id in seen:
                continue
            seen.add(other.id)
            if services.is_job(other) or condition is dependencies.Condition.COMPLETED:
                queue.append(other)
            else:
                yield other


def _network_ids(spec: api.ServiceSpec) -> set[str]:
    return {item.target for item in spec.task.networks or spec.networks}


def _is_on_host(spec: api.ServiceSpec, host_ids: AbstractSet[str]) -> bool:
    if images.is_host(spec.task.container.image):
        return not options.of_service(spec).private_network
    return not host_ids.isdisjoint(_network_ids(spec))


def find_separations(
    links: Iterable[Link], all_tasks: Iterable[api.Task], all_nodes: Iterable[api.Node]
) -> list[Separation]:
    """Return the hosts with a client whose dependency runs only on other hosts."""
    names = {node.id: node.description.hostname or node.id for node in all_nodes}
    hosts: dict[str, set[str]] = {}
    for task in all_tasks:
        if tasks.is_wanted_job(task) and tasks.is_assigned(task) and task.node_id in names:
            hosts.setdefault(task.service_id, set()).add(names[task.node_id])
    return sorted(
        Separation(client.spec.annotations.name, server.spec.annotations.name, host)
        for client, server in links
        if client.id in hosts and server.id in hosts
        for host in hosts[client.id] - hosts[server.id]
    )

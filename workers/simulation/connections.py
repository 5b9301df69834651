"""Follow a new connection through the installed nftables rules, or through a DNS answer."""

import re
import socket
from collections.abc import Iterable, Iterator
from functools import lru_cache
from typing import Final, Literal, NamedTuple

from swarmd import api
from swarmd.api.protos.discovery_pb2 import FollowResponse
from swarmd.state.dns_clients import DnsClient
from workers.agent.networks.ingress import ruleset, virtual_ips
from workers.names.answers import answer_query
from workers.names.messages import Query, Type
from workers.names.snapshots import Snapshot
from workers.simulation.engine import PORT
from workers.simulation.host import Host
from workers.simulation.specs import INGRESS

_DESTINATION: Final = re.compile(r"(?:\d :|l4proto tcp dnat to) (\d+\.[\d.]+)(?:(?: \. |:)(\d+))?")
_PARTIAL: Final = re.compile(r" >= |ip id |ip daddr \{")
_MARK: Final = re.compile(r" : (0x\w+)")

Destination = tuple[str, int | None]
"""An address and a port. A DNS answer has no port."""


class Entry(NamedTuple):
    """A way in which clients reach a service."""

    kind: Literal["port", "name", "task list"]
    value: str
    network_id: str

    def __str__(self) -> str:
        return f"{self.kind} {self.value} in network {self.network_id[:7]}"


def entries_of(service: api.Service) -> Iterator[Entry]:
    name = service.spec.annotations.name
    for port, requested in zip(service.endpoint.ports, service.spec.endpoint.ports, strict=False):
        if port.publish_mode == requested.publish_mode == api.PortConfig.INGRESS:
            yield Entry("port", str(port.published_port), INGRESS)
    for attachment in service.spec.task.networks:
        yield Entry("name", name, attachment.target)
        yield Entry("task list", f"tasks.{name}", attachment.target)


def follow(entry: Entry, client: Host, hosts: Iterable[Host]) -> list[Destination]:
    """Return every destination that a connection from the client can have."""
    if entry.kind == "port":
        return _follow_mesh(entry.value, client, hosts)
    addresses = _resolve(entry, client.routing_file.data or b"")
    if entry.kind == "task list":
        return [(address, None) for address in addresses]
    chains = (_rules(client, virtual_ips.TABLE, f"sw-vip-{address}") for address in addresses)
    first = (next(rule for rule in rules if "udp" not in rule) for rules in chains if rules)
    return [destination for rule in first for destination in _destinations(rule)]


def installed_addresses(host: Host) -> set[str]:
    """Return the task addresses to which any of the host's rules sends TCP connections."""
    return {
        address
        for table in host.kernel.tables.values()
        for name, chain in table.chains.items()
        if name.startswith(("sw-vip-", "sw-tcp-"))
        for rule in chain.rules
        if "udp" not in rule
        for address, _ in _destinations(rule)
    }


def _follow_mesh(port: str, client: Host, hosts: Iterable[Host]) -> list[Destination]:
    route, destinations = [client], list[Destination]()
    for host in route:
        for rule in _rules(host, ruleset.NAME, f"sw-tcp-{port}"):
            if host is not client and f"daddr != {ruleset.FORWARD_ADDRESS}" in rule:
                continue
            destinations += _destinations(rule)
            if marks := _MARK.findall(rule):
                route += [other for other in hosts if other not in route and _mark(other) in marks]
            if not _PARTIAL.search(rule):  # it takes all remaining connections
                break
    return destinations


def _mark(host: Host) -> str:
    for device in host.kernel.devices.values():
        if device.addresses and device.alias.endswith(INGRESS):
            return hex(ruleset.address_mark(device.ip_addresses[0]))
    return ""


def _rules(host: Host, table_name: str, chain: str) -> tuple[str, ...]:
    table = host.kernel.tables.get(table_name)
    return table.chains[chain].rules if table and chain in table.chains else ()


@lru_cache(maxsize=256)
def _destinations(rule: str) -> list[Destination]:
    return [(address, int(port or PORT)) for address, port in _DESTINATION.findall(rule)]


@lru_cache(maxsize=256)
def _resolve(entry: Entry, saved: bytes) -> list[str]:
    snapshot = Snapshot.from_file(FollowResponse.FromString(saved))
    query = Query(0, 0, entry.value, Type.A, is_class_in=True, question=b"")
    answer = answer_query(query, DnsClient(networks=[entry.network_id]), snapshot, lambda _: None)
    return [socket.inet_ntoa(record.data) for record in answer.records] if answer else []

"""Answer DNS queries for services and tasks.

The following names are supported:

    db                 a service or alias, searched for in the client's networks in order
    db.NETWORK         the same, in one of the client's networks
    db.shop.swarm      the service db of the stack shop, from any network
    shop_db.swarm      any service by its full name, from any network
    tasks.NAME         the healthy tasks, instead of the virtual IP
    all-tasks.NAME     the same, including tasks that are not healthy yet
    2.NAME             the task in slot 2
    TASK[.NETWORK]     a task, by its name, hostname or short container ID
    _http._tcp.NAME    SRV records, by port name, well-known service name or port number

If the client shares no network with a service, the name resolves to the local node, which serves
the service's published ports.
"""

import contextlib
import re
import socket
import struct
from collections.abc import Callable, Iterable, Iterator, Sequence
from dataclasses import dataclass, replace
from functools import lru_cache
from typing import Final

from swarmd import api
from swarmd.api.networks import DNS_TTL_SECONDS
from swarmd.api.protos.discovery_pb2 import FoundService, FoundTask
from swarmd.state.dns_clients import DnsClient
from workers.names.messages import Answer, Code, Query, Record, Type, write_name
from workers.names.snapshots import Snapshot, short_name, task_label

ZONE: Final = "swarm"
_REVERSE: Final = ".in-addr.arpa"
_SRV_NAME: Final = re.compile(r"(?:_([^.]+)\.)?_(tcp|udp|sctp)\.(.+)")
_HEALTHY_TASKS: Final = "tasks"
_ALL_TASKS: Final = "all-tasks"
_TASK_NAME: Final = re.compile(r"(tasks|all-tasks|[0-9]{1,10}|[a-z0-9]{25})\.(.+)")
_INGRESS: Final = api.PortConfig.PublishMode.INGRESS
_SRV_FIELDS: Final = struct.Struct("!3H")
_SOA_TIMERS: Final = struct.pack("!5I", 1, 3600, 600, 86400, DNS_TTL_SECONDS)
"""Serial, refresh, retry, expire, and the TTL of negative responses."""
_SOA: Final = Record(
    Type.SOA, write_name(ZONE) + write_name(f"hostmaster.{ZONE}") + _SOA_TIMERS, ZONE
)

Shuffle = Callable[[list[Record]], None]


@dataclass(frozen=True, slots=True)
class Endpoint:
    """An address of a service: its virtual IP, a task's, or this node's for published ports."""

    service: FoundService
    address: str
    task: FoundTask | None = None


@dataclass(frozen=True, slots=True)
class _Selection:
    """The services that a name refers to, and the prefix that selects their tasks, if any."""

    services: Sequence[FoundService]
    prefix: str = ""
    network: str = ""
    """The network on which the name was found, unless it is a cluster-wide name."""


def answer_query(
    query: Query, client: DnsClient, snapshot: Snapshot, shuffle: Shuffle
) -> Answer | None:
    """Return the answer, or None if the query must be forwarded."""
    if not query.is_class_in:
        return None
    if query.name == ZONE and query.type == Type.SOA:
        return Answer(records=[_SOA])
    result = _resolve(query, client, snapshot, shuffle)
    if result and not result.records and query.name.rpartition(".")[2] == ZONE:
        return Answer(result.code, authority=[_SOA])  # RFC 2308, section 3
    return result


def _resolve(
    query: Query, client: DnsClient, snapshot: Snapshot, shuffle: Shuffle
) -> Answer | None:
    if query.name.endswith(_REVERSE):
        return _answer_reverse(query, snapshot)
    port = _SRV_NAME.fullmatch(query.name)
    selection = _find(port[3] if port else query.name, client, snapshot)
    if selection is None:
        if addresses := _find_task_addresses(query.name, client, snapshot):
            return answer_addresses(query, addresses, shuffle)
        return _answer_unknown(query.name, snapshot)
    if query.type == Type.SRV and not selection.prefix:
        selection = replace(selection, prefix=_HEALTHY_TASKS)
    if selection.network:  # The others remain for tasks that an update has not attached to it yet.
        client = replace(client, networks=[selection.network, *client.networks])
    endpoints = [
        endpoint
        for service in selection.services
        for endpoint in _list_endpoints(service, selection.prefix, client, snapshot)
    ]
    # _tcp.NAME has no records, but it exists because the names below it do (RFC 8020).
    if query.type == Type.SRV and (not port or port[1]):
        return _answer_srv(endpoints, port)
    if port:
        return Answer()
    return answer_addresses(query, (endpoint.address for endpoint in endpoints), shuffle)


def answer_addresses(query: Query, addresses: Iterable[str], shuffle: Shuffle) -> Answer:
    if query.type not in (Type.A, Type.ANY):
        return Answer()
    records = [_a_record(address) for address in dict.fromkeys(addresses)]
    shuffle(records)
    return Answer(records=records)


def _answer_unknown(name: str, snapshot: Snapshot) -> Answer | None:
    """Answer for a name that matches no service, or return None if it is outside the zone."""
    *prefix, top_level = name.rsplit(".", 1)
    may_be_service = top_level == ZONE or prefix in ([], [_HEALTHY_TASKS], [_ALL_TASKS])
    if may_be_service and not snapshot.is_known:
        return Answer(Code.SERVFAIL)  # clients retry this, whereas they would cache NXDOMAIN
    if top_level != ZONE:
        return None
    has_subdomains = not prefix or prefix[0] in snapshot.stacks
    return Answer(Code.NOERROR if has_subdomains else Code.NXDOMAIN)


def _find(name: str, client: DnsClient, snapshot: Snapshot) -> _Selection | None:
    find = _find_in_zone if name.endswith(f".{ZONE}") else _find_in_networks
    if selection := find(name, client, snapshot):
        return selection
    task_name = _TASK_NAME.fullmatch(name)
    if task_name and (selection := find(task_name[2], client, snapshot)):
        return replace(selection, prefix=task_name[1])
    return None


def _find_task_addresses(name: str, client: DnsClient, snapshot: Snapshot) -> list[str]:
    """Search the client's networks for tasks with this name, which may end in a network name."""
    for network, task_name in _search_order(name, client, snapshot):
        if tasks := snapshot.find_named_tasks(network, task_name):
            return [task.addresses[network] for task in _prefer_healthy(tasks)]
    return []


def _search_order(name: str, client: DnsClient, snapshot: Snapshot) -> Iterator[tuple[str, str]]:
    """Yield each network and name to look up. Both parts of NAME.NETWORK may contain dots."""
    for network in client.networks:
        yield network, name
    host = name
    while host := host.rpartition(".")[0]:
        if (network := snapshot.networks.get(name[len(host) + 1 :], "")) in client.networks:
            yield network, host


def _prefer_healthy(tasks: Sequence[FoundTask]) -> Sequence[FoundTask]:
    """Keep a name pointed at the old task until its start-first replacement is healthy."""
    return [task for task in tasks if not task.starting] or tasks


def _select_tasks(tasks: Sequence[FoundTask], prefix: str) -> Sequence[FoundTask]:
    if prefix == _ALL_TASKS:
        return tasks
    if prefix in ("", _HEALTHY_TASKS):
        return [task for task in tasks if not task.starting]
    return _prefer_healthy([task for task in tasks if task_label(task) == prefix])


def _find_in_zone(name: str, _client: DnsClient, snapshot: Snapshot) -> _Selection | None:
    service, _, stack = name.removesuffix(f".{ZONE}").partition(".")
    match = snapshot.find_service(f"{stack}_{service}" if stack else service)
    return _Selection([match]) if match and (not stack or match.stack.lower() == stack) else None


def _find_in_networks(name: str, client: DnsClient, snapshot: Snapshot) -> _Selection | None:
    """Search the client's networks. If several services match, prefer those in its own stack."""
    for network, service_name in _search_order(name, client, snapshot):
        if services := snapshot.find_in_network(network, service_name):
            own = [service for service in services if service.stack == client.stack]
            return _Selection(own or services, network=network)
    return None


def _list_endpoints(
    service: FoundService, prefix: str, client: DnsClient, snapshot: Snapshot
) -> Iterator[Endpoint]:
    """Yield the virtual IP or tasks on the first shared network, or else this node's address."""
    virtual_ips = {network.id: network.virtual_ip for network in service.networks}
    shared = [network_id for network_id in client.networks if network_id in virtual_ips]
    if shared and not prefix and virtual_ips[shared[0]]:
        yield Endpoint(service, virtual_ips[shared[0]])
        return
    tasks = _select_tasks(snapshot.tasks(service), prefix)
    for network in shared:
        attached = [(task, task.addresses[network]) for task in tasks if network in task.addresses]
        if attached:
            yield from (Endpoint(service, address, task) for task, address in attached)
            return
    is_published = any(port.publish_mode == _INGRESS for port in service.ports)
    if shared or not tasks:
        return
    if is_published:
        if prefix not in ("", _HEALTHY_TASKS):
            return  # a published port cannot select a task
        node_addresses = [
            snapshot.node_addresses[network_id]
            for network_id in client.networks
            if network_id in snapshot.node_addresses
        ]
        yield from (
            Endpoint(service, address)
            for address in (node_addresses or list(snapshot.node_addresses.values()))[:1]
        )
    elif snapshot.node_addresses and not client.networks:
        # A program on the host can reach every network that this node is attached to.
        yield from _list_endpoints(
            service, prefix, DnsClient(networks=list(snapshot.node_addresses)), snapshot
        )


def _answer_srv(endpoints: Iterable[Endpoint], srv_name: re.Match[str] | None) -> Answer:
    records, additional = [], {}
    for endpoint in endpoints:
        host = full_name(endpoint.service, endpoint.task)
        for port in endpoint.service.ports:
            if srv_name and not _port_matches(port, srv_name[1], srv_name[2]):
                continue
            number = _port_number(port, endpoint.task)
            if number:
                data = _SRV_FIELDS.pack(0, 0, number) + write_name(host)
                records.append(Record(Type.SRV, data))
                additional[host, endpoint.address] = _a_record(endpoint.address, host)
    return Answer(records=list(dict.fromkeys(records)), additional=list(additional.values()))


def _port_number(port: api.PortConfig, task: FoundTask | None) -> int:
    if task is None:
        return port.published_port if port.publish_mode == _INGRESS else 0
    return task.chosen_ports.get(port.target_port, port.target_port)


def _port_matches(port: api.PortConfig, name: str, protocol: str) -> bool:
    if api.PortConfig.Protocol.Name(port.protocol).lower() != protocol:
        return False
    return name in (port.name.lower(), str(port.target_port)) or (
        port.target_port == _well_known_port(name, protocol)
    )


@lru_cache(maxsize=256)
def _well_known_port(name: str, protocol: str) -> int:
    """Look up a port in /etc/services. Return 0 if it is not listed."""
    try:
        return socket.getservbyname(name, protocol)
    except (OSError, ValueError):  # ValueError: the name contains a NUL byte
        return 0


def _answer_reverse(query: Query, snapshot: Snapshot) -> Answer | None:
    address = ".".join(reversed(query.name.removesuffix(_REVERSE).split(".")))
    task = snapshot.find_task(address)
    service = snapshot.services.get(task.service_id) if task else snapshot.find_virtual_ip(address)
    if service:
        name = full_name(service, task)
    elif task and task.names:  # a standalone container
        networks = {network_id: name for name, network_id in snapshot.networks.items()}
        name = f"{task.names[0]}.{networks.get(snapshot.find_network(address), '')}"
    else:
        return None
    if query.type in (Type.PTR, Type.ANY):
        with contextlib.suppress(ValueError):  # not every container name is a valid domain name
            return Answer(records=[Record(Type.PTR, write_name(name))])
    return Answer()


def full_name(service: FoundService, task: FoundTask | None = None) -> str:
    """Return the fully qualified name of a service or one of its tasks."""
    parts = [task_label(task) if task else "", short_name(service), service.stack, ZONE]
    return ".".join(part for part in parts if part)


def _a_record(address: str, name: str = "") -> Record:
    return Record(Type.A, socket.inet_aton(address), name)

"""From a question and who asks to the answer (pure). None where it is for the host's own servers.

    db                          in the networks of who asks, in their order: a service, or an alias
    db.shop.swarm               the service db of the stack shop, from everywhere
    db.swarm                    a service of no stack, or any by its full name: shop_db.swarm
    tasks.NAME, 2.NAME          the same tasks, as Docker calls them; the task in slot 2
    db.NETWORK                  db in that one of them
    _http._tcp.NAME             ports, by their name, their usual service or their number

Who shares no network with a service finds its published ports, at this node.
"""

import re
import socket
import struct
from collections.abc import Callable, Iterable, Iterator, Sequence
from dataclasses import dataclass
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
_PORT: Final = re.compile(r"(?:_([^.]+)\.)?_(tcp|udp|sctp)\.(.+)")
_TASK: Final = re.compile(r"([0-9]{1,10}|[a-z0-9]{25})\.(.+)")
_INGRESS: Final = api.PortConfig.PublishMode.INGRESS
_PORT_AND_ORDER: Final = struct.Struct("!3H")
_SOA_TIMERS: Final = struct.pack("!5I", 1, 3600, 600, 86400, DNS_TTL_SECONDS)
"""Serial, refresh, retry, expire, and the TTL of negative responses."""
_SOA: Final = Record(
    Type.SOA, write_name(ZONE) + write_name(f"hostmaster.{ZONE}") + _SOA_TIMERS, ZONE
)

Shuffle = Callable[[list[Record]], None]


@dataclass(frozen=True, slots=True)
class Endpoint:
    """Where a service is found: the port of each is the task's own, or a published one."""

    service: FoundService
    address: str
    task: FoundTask | None = None


@dataclass(frozen=True, slots=True)
class _Wanted:
    """Services, and which of their tasks: of one slot, or all."""

    services: Sequence[FoundService]
    task: str = ""


def answer_query(
    query: Query, asker: DnsClient, picture: Snapshot, shuffle: Shuffle
) -> Answer | None:
    if not query.is_class_in:
        return None
    if query.name == ZONE and query.type == Type.SOA:
        return Answer(records=[_SOA])
    result = _resolve(query, asker, picture, shuffle)
    if result and not result.records and query.name.rpartition(".")[2] == ZONE:
        return Answer(result.code, authority=[_SOA])  # RFC 2308, section 3
    return result


def _resolve(query: Query, asker: DnsClient, picture: Snapshot, shuffle: Shuffle) -> Answer | None:
    if query.name.endswith(_REVERSE):
        return _of_address(query, picture)
    port = _PORT.fullmatch(query.name)
    wanted = _find(port[3] if port else query.name, asker, picture)
    if wanted is None:
        return _outside(query.name, picture)
    places = [place for one in wanted.services for place in _places(one, asker, picture)]
    if wanted.task:
        places = [one for one in places if one.task and task_label(one.task) == wanted.task]
    # _tcp.NAME has no records, but it exists because the names below it do (RFC 8020).
    if query.type == Type.SRV and (not port or port[1]):
        return _ports(places, port)
    if port or query.type not in (Type.A, Type.ANY):
        return Answer()
    records = [_address(address) for address in dict.fromkeys(one.address for one in places)]
    shuffle(records)
    return Answer(records=records)


def _outside(name: str, picture: Snapshot) -> Answer | None:
    """Of a name that no service has."""
    *front, last = name.rsplit(".", 1)
    if last != ZONE:
        return None
    is_above = not front or front[0] in picture.stacks
    return Answer(Code.NOERROR if is_above else Code.NXDOMAIN)


def _find(name: str, asker: DnsClient, picture: Snapshot) -> _Wanted | None:
    find = _in_zone if name.endswith(f".{ZONE}") else _nearby
    if found := find(name, asker, picture):
        return _Wanted(found)
    one = _TASK.fullmatch(name)
    if one and (found := find(one[2], asker, picture)):
        return _Wanted(found, one[1])
    if name.startswith("tasks.") and (found := find(name[6:], asker, picture)):
        return _Wanted(found)
    return None


def _in_zone(name: str, _asker: DnsClient, picture: Snapshot) -> Sequence[FoundService]:
    service, _, stack = name.removesuffix(f".{ZONE}").partition(".")
    found = picture.find_service(f"{stack}_{service}" if stack else service)
    return [found] if found and (not stack or found.stack.lower() == stack) else []


def _nearby(name: str, asker: DnsClient, picture: Snapshot) -> Sequence[FoundService]:
    """Of several, those of its own stack: two stacks on one network do not get each other's."""
    for one in asker.networks:
        if found := picture.find_in_network(one, name):
            return [each for each in found if each.stack == asker.stack] or found
    service, _, title = name.partition(".")
    network = picture.networks.get(title, "")
    return picture.find_in_network(network, service) if network in asker.networks else ()


def _places(service: FoundService, asker: DnsClient, picture: Snapshot) -> Iterator[Endpoint]:
    """In the first network that both are on, else where its published ports are."""
    of_service = {one.id for one in service.networks}
    shared = [one for one in asker.networks if one in of_service]
    tasks = picture.tasks(service)
    for network in shared:
        here = [(task, task.addresses[network]) for task in tasks if network in task.addresses]
        if here:
            yield from (Endpoint(service, address, task) for task, address in here)
            return
    is_published = any(port.publish_mode == _INGRESS for port in service.ports)
    if shared or not tasks:
        return
    if is_published:
        own = [
            picture.node_addresses[one] for one in asker.networks if one in picture.node_addresses
        ]
        yield from (
            Endpoint(service, address)
            for address in (own or list(picture.node_addresses.values()))[:1]
        )
    elif (
        picture.node_addresses and not asker.networks
    ):  # a program of the host, which reaches all that this node is on
        yield from _places(service, DnsClient(networks=list(picture.node_addresses)), picture)


def _ports(places: Iterable[Endpoint], named: re.Match[str] | None) -> Answer:
    records, extra = [], {}
    for place in places:
        host = full_name(place.service, place.task)
        for port in place.service.ports:
            if named and not _is_called(port, named[1], named[2]):
                continue
            number = _number(port, place.task)
            if number:
                about = _PORT_AND_ORDER.pack(0, 0, number) + write_name(host)
                records.append(Record(Type.SRV, about))
                extra[host, place.address] = _address(place.address, host)
    return Answer(records=list(dict.fromkeys(records)), additional=list(extra.values()))


def _number(port: api.PortConfig, task: FoundTask | None) -> int:
    if task is None:
        return port.published_port if port.publish_mode == _INGRESS else 0
    return task.chosen_ports.get(port.target_port, port.target_port)


def _is_called(port: api.PortConfig, name: str, protocol: str) -> bool:
    if api.PortConfig.Protocol.Name(port.protocol).lower() != protocol:
        return False
    return name in (port.name.lower(), str(port.target_port)) or (
        port.target_port == _usual_port(name, protocol)
    )


@lru_cache(maxsize=256)
def _usual_port(name: str, protocol: str) -> int:
    """0 for a service that /etc/services does not have."""
    try:
        return socket.getservbyname(name, protocol)
    except (OSError, ValueError):  # ValueError: the name contains a NUL byte
        return 0


def _of_address(query: Query, picture: Snapshot) -> Answer | None:
    address = ".".join(reversed(query.name.removesuffix(_REVERSE).split(".")))
    task = picture.find_task(address)
    service = picture.services.get(task.service_id) if task else None
    if service is None:
        return None
    if query.type not in (Type.PTR, Type.ANY):
        return Answer()
    return Answer(records=[Record(Type.PTR, write_name(full_name(service, task)))])


def full_name(service: FoundService, task: FoundTask | None = None) -> str:
    """By which everybody finds it, or that one of its tasks."""
    parts = [task_label(task) if task else "", short_name(service), service.stack, ZONE]
    return ".".join(part for part in parts if part)


def _address(address: str, name: str = "") -> Record:
    return Record(Type.A, socket.inet_aton(address), name)

"""Where each published port leads on this node (pure): its own tasks first, else other nodes."""

from collections import Counter
from collections.abc import Iterable, Mapping, Sequence
from collections.abc import Set as AbstractSet
from dataclasses import dataclass, field, replace
from ipaddress import IPv4Address
from typing import Final

from swarmd import api
from swarmd.api import listening
from swarmd.api.protos.discovery_pb2 import FoundService, FoundTask
from workers.agent.networks.discovery import Discovery

INGRESS: Final = api.PortConfig.PublishMode.INGRESS
_PROTOCOLS: Final = {number: name.lower() for name, number in api.PortConfig.Protocol.items()}


def node_number(address: str) -> int:
    """Says which node has that ingress address, on every node and for as long as it has it."""
    return int(IPv4Address(address)) & 0xFFFF


@dataclass(frozen=True, slots=True)
class Peer:
    """A node in the ingress network: where it is reached, and its address in that network."""

    host: str
    address: str

    @property
    def number(self) -> int:
        return node_number(self.address)


@dataclass(frozen=True, slots=True)
class PublishedPort:
    """One published port on this node, and who takes its connections."""

    protocol: str
    port: int
    service: str
    local_tasks: tuple[tuple[str, int], ...] = ()
    """The addresses and ports of this node's tasks. If there are any, nobody else is asked."""
    remote_nodes: tuple[tuple[str, int], ...] = ()
    """The addresses of nodes with tasks, and how many each has."""
    is_process: bool = False
    """This node's tasks are host processes."""
    listen: tuple[str, ...] | None = None
    """The addresses of this node at which it is open; None for all."""

    @property
    def key(self) -> tuple[str, int]:
        return self.protocol, self.port


@dataclass(frozen=True, slots=True)
class Attachment:
    """Where this node is in the ingress network."""

    device: str
    node: Peer


@dataclass(frozen=True, slots=True)
class Plan:
    """All that the rules of this node are made of."""

    attachment: Attachment
    peers: tuple[Peer, ...] = ()
    ports: tuple[PublishedPort, ...] = ()
    conflicts: frozenset[tuple[str, str, int]] = field(default_factory=frozenset)
    """Address, protocol and port of other programs here; 0.0.0.0 is every address."""


@dataclass(frozen=True, slots=True)
class LocalState:
    """What only this node knows, and earlier than any manager."""

    node_id: str
    processes: AbstractSet[str] = frozenset()
    """The ids of its tasks that are host processes."""
    closed: AbstractSet[str] = frozenset()
    """… of those that take no new connections: they have ended, or are about to."""
    unready: AbstractSet[tuple[str, int]] = frozenset()
    """… and ports at which they do not listen yet, by TCP."""
    addresses: Mapping[str, Sequence[str]] = field(default_factory=dict)
    """Its own, by interface."""


@dataclass(frozen=True, slots=True)
class Backend:
    """Where new connections of a protocol are not led any more; without a port: all of it."""

    protocol: str
    address: str = ""
    """Of a task here; empty for one that is asked at any address of its host."""
    port: int = 0
    node: str = ""
    """Or the ingress address of another node, which has the port itself."""
    is_dead: bool = False
    """Nothing there will answer again: open connections are lost too."""


def ingress_id(discovery: Discovery) -> str:
    """The ingress network, where our own nodes carry one; else empty."""
    return next((one.id for one in discovery.networks.values() if one.ingress), "")


def is_used(discovery: Discovery) -> bool:
    """Whether a service publishes a port by it: only then it has devices."""
    network = ingress_id(discovery)
    return any(one.id == network for each in discovery.services.values() for one in each.networks)


def list_peers(discovery: Discovery) -> dict[str, Peer]:
    """The nodes in the ingress network, this one too, by id."""
    network = ingress_id(discovery)
    return {
        node.id: Peer(node.host, node.addresses[network])
        for node in discovery.nodes.values()
        if network in node.addresses
    }


def find_attachment(me: Peer, addresses: Mapping[str, Sequence[str]]) -> Attachment | None:
    """`addresses` are this host's, by interface; None until it has the one of the network.

    Others may reach it at an address that it has not itself: then it sends from another one.
    """
    device = next((name for name, own in addresses.items() if me.address in own), "")
    if not device:
        return None
    outside = [
        address
        for name, own in addresses.items()
        if not name.startswith(("sw", "lo", "docker"))
        for address in own
    ]
    if me.host in outside:
        return Attachment(device, me)
    return Attachment(device, replace(me, host=outside[0] if outside else me.address))


def list_published_ports(discovery: Discovery, here: LocalState) -> tuple[PublishedPort, ...]:
    """Every published port that leads somewhere. The rest is refused, as if nobody listened."""
    network = ingress_id(discovery)
    nodes = {node_id: peer.address for node_id, peer in list_peers(discovery).items()}
    found = (
        _entrance(service, port, discovery.service_tasks(service.id), nodes, network, here)
        for service in discovery.services.values()
        if any(one.id == network for one in service.networks)
        for port in service.ports
        if port.publish_mode == INGRESS and port.published_port
    )
    kept = (one for one in found if one.local_tasks or one.remote_nodes)
    return tuple(sorted(kept, key=lambda one: one.key))


def _entrance(  # noqa: PLR0917  one question
    service: FoundService,
    port: api.PortConfig,
    tasks: Iterable[FoundTask],
    nodes: Mapping[str, str],
    network: str,
    here: LocalState,
) -> PublishedPort:
    where = listening.bind_address(service.listen, port)
    reached = [task for task in tasks if network in task.addresses and task.id not in here.closed]
    deaf = here.unready if port.protocol == api.PortConfig.TCP else frozenset()
    own = [
        task
        for task in reached
        if task.node_id == here.node_id and (task.id, _own_port(task, port)) not in deaf
    ]
    elsewhere = Counter(
        nodes[task.node_id]
        for task in reached
        if task.node_id != here.node_id and task.node_id in nodes
    )
    return PublishedPort(
        protocol=_PROTOCOLS[port.protocol],
        port=port.published_port,
        service=service.name,
        local_tasks=tuple((task.addresses[network], _own_port(task, port)) for task in own),
        remote_nodes=tuple(sorted(elsewhere.items())),
        is_process=any(task.id in here.processes for task in own),
        listen=tuple(listening.addresses(where, here.addresses)) if where else None,
    )


def _own_port(task: FoundTask, port: api.PortConfig) -> int:
    """On which the task listens: its node may have chosen another one than the service's."""
    return task.chosen_ports.get(port.target_port, port.target_port)


def tcp_ports(discovery: Discovery, node_id: str) -> dict[str, set[int]]:
    """On which ports the tasks of that node are to listen, by task."""
    found: dict[str, set[int]] = {}
    for service in discovery.services.values():
        targets = {
            port.target_port
            for port in service.ports
            if port.publish_mode == INGRESS and port.protocol == api.PortConfig.TCP
        }
        for task in discovery.service_tasks(service.id) if targets else ():
            if task.node_id == node_id:
                found[task.id] = {task.chosen_ports.get(port, port) for port in targets}
    return found


def forwarding_targets(found: Iterable[PublishedPort]) -> frozenset[str]:
    """The addresses of the nodes that this one leads connections to."""
    return frozenset(
        address for one in found if not one.local_tasks for address, _ in one.remote_nodes
    )


def exclude_unreachable(
    found: Iterable[PublishedPort], silent: AbstractSet[str]
) -> tuple[PublishedPort, ...]:
    """Without the nodes that are silent, except where none is left: perhaps it is our own fault."""
    kept = []
    for one in found:
        others = tuple(other for other in one.remote_nodes if other[0] not in silent)
        kept.append(replace(one, remote_nodes=others or one.remote_nodes))
    return tuple(kept)


def removed_backends(
    old: Iterable[PublishedPort], new: Iterable[PublishedPort]
) -> frozenset[Backend]:
    """Where connections were led before, and are not now."""
    return _places(old) - _places(new)


def _places(found: Iterable[PublishedPort]) -> frozenset[Backend]:
    places = set()
    for one in found:
        if not one.local_tasks:
            places |= {
                Backend(one.protocol, port=one.port, node=address)
                for address, _ in one.remote_nodes
            }
        elif one.is_process and one.protocol == "udp":  # it is asked at any address of its host
            places |= {Backend(one.protocol, port=port) for _, port in one.local_tasks}
        else:
            places |= {Backend(one.protocol, address, port) for address, port in one.local_tasks}
    return frozenset(places)

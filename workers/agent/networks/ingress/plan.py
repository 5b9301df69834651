"""Choose the backends of each published port: local tasks and the other nodes that have tasks."""

from collections import Counter
from collections.abc import Iterable, Iterator, Mapping, Sequence
from collections.abc import Set as AbstractSet
from dataclasses import dataclass, replace
from ipaddress import IPv4Address
from typing import Final

from swarmd import api
from swarmd.api.protos.discovery_pb2 import FoundService, FoundTask
from swarmd.rules.networking import listening
from swarmd.rules.networking.addresses import parse as parse_address
from workers.agent.networks.ingress import replica_addresses
from workers.agent.networks.view import RoutingView

INGRESS: Final = api.PortConfig.PublishMode.INGRESS
_PROTOCOLS: Final = {number: name.lower() for name, number in api.PortConfig.Protocol.items()}
PortKey = tuple[str, int]
"""A protocol and a port number."""


def node_number(address: str) -> int:
    """Derive a node's number from its ingress address. All nodes compute the same number."""
    return int(IPv4Address(address)) & 0xFFFF


@dataclass(frozen=True, slots=True)
class Peer:
    """A node on an overlay network, with its host address and its address on that network."""

    host: str
    address: str
    other_hosts: tuple[str, ...] = ()

    @property
    def sources(self) -> set[str]:
        """The IPv4 addresses from which the node itself may open connections."""
        candidates = (self.host, self.address, *self.other_hosts)
        return {text for text in candidates if isinstance(parse_address(text), IPv4Address)}

    @property
    def number(self) -> int:
        return node_number(self.address)


@dataclass(frozen=True, slots=True)
class Replica:
    """A task, and the loopback addresses at which the proxy reaches it."""

    loopbacks: tuple[str, ...]
    address: str
    port: int
    node: str = ""
    """The ingress address of its node, unless it is local."""


@dataclass(frozen=True, slots=True)
class PublishedPort:
    """A published port and its backends."""

    protocol: str
    port: int
    service: str
    local_tasks: tuple[tuple[str, int], ...] = ()
    """The address and port of each local task."""
    remote_nodes: tuple[tuple[str, int], ...] = ()
    """The ingress address and task count of each other node that runs the service."""
    is_process: bool = False
    """Whether the local tasks share the host's network."""
    listen: tuple[str, ...] | None = None
    """The local addresses on which the port is open, or None for all addresses."""
    prefer_local: bool = False
    is_standby: bool = False
    """Whether the local tasks are unhealthy, and only accept connections from other nodes.

    Such a node may already know that no replica is healthy, so it would return the connection.
    """
    replicas: tuple[Replica, ...] | None = None
    """None unless this is the port of a service's domains."""

    @property
    def has_backend(self) -> bool:
        return bool(self.local_tasks or self.remote_nodes)

    @property
    def uses_remote_nodes(self) -> bool:
        return bool(self.remote_nodes) and not (self.prefer_local and self.local_tasks)

    @property
    def key(self) -> PortKey:
        return self.protocol, self.port


@dataclass(frozen=True, slots=True)
class Attachment:
    """This node's bridge and addresses on an overlay network."""

    device: str
    node: Peer


@dataclass(frozen=True, slots=True, order=True)
class Rival:
    """A listener on a published port that does not belong to the port's service."""

    key: PortKey
    address: str
    program: str
    task_id: str = ""
    """Empty for one of the host's own programs."""


@dataclass(frozen=True, slots=True)
class Conflicts:
    """The local listeners on published ports."""

    taken: frozenset[tuple[str, str, int]] = frozenset()
    """Each address, protocol and port that is left to its listener. 0.0.0.0 is any address."""
    foreign: frozenset[PortKey] = frozenset()
    """The ports on which one of the host's own programs accepts IPv4 clients."""
    direct: frozenset[PortKey] = frozenset()
    """The ports whose listeners may accept IPv6 clients themselves."""
    contested: frozenset[PortKey] = frozenset()
    """The ports on which another service's task listens."""
    summary: str = ""
    """A description of the `foreign` ports and their programs."""
    rivals: tuple[Rival, ...] = ()


@dataclass(frozen=True, slots=True)
class Plan:
    """The input from which this node's rules and routes are generated."""

    attachment: Attachment
    peers: tuple[Peer, ...] = ()
    ports: tuple[PublishedPort, ...] = ()
    conflicts: Conflicts = Conflicts()


@dataclass(frozen=True, slots=True)
class Backend:
    """A destination of forwarded connections: a local task or another node. Port 0 is any port."""

    protocol: str
    address: str = ""
    """The address of a local task, or empty if the task is reached at any host address."""
    port: int = 0
    node: str = ""
    """The ingress address of a remote node."""
    is_dead: bool = False
    """Whether the backend is permanently gone, so that established connections are lost too."""


def ingress_id(view: RoutingView) -> str:
    """Return the ID of the ingress network, or "" if swarmd does not manage one."""
    return next((network.id for network in view.networks.values() if network.ingress), "")


def is_used(view: RoutingView) -> bool:
    """Return whether any service uses the ingress network. Its devices exist only if one does."""
    network = ingress_id(view)
    return any(
        attachment.id == network
        for service in view.services.values()
        for attachment in service.networks
    )


def list_peers(view: RoutingView) -> dict[str, Peer]:
    """Return the nodes on the ingress network by ID, including this node."""
    network = ingress_id(view)
    return {
        node.id: Peer(node.host, node.addresses[network], tuple(node.source_addresses))
        for node in view.nodes.values()
        if network in node.addresses
    }


def find_attachment(node: Peer, addresses: Mapping[str, Sequence[str]]) -> Attachment | None:
    """Find the interface that has the node's ingress address, or return None if none has it yet.

    `addresses` lists the host's addresses by interface. If the node's advertised address is not
    among them, as behind NAT or over IPv6, a local address is used as the source address instead.
    """
    device = next((name for name, assigned in addresses.items() if node.address in assigned), "")
    if not device:
        return None
    external = [
        address
        for name, assigned in addresses.items()
        if not name.startswith(("sw", "lo", "docker"))
        for address in assigned
    ]
    if node.host in external:
        return Attachment(device, node)
    return Attachment(device, replace(node, host=external[0] if external else node.address))


def port_owners(view: RoutingView) -> dict[PortKey, str]:
    """Return the name of the service that publishes each port."""
    return {
        (_PROTOCOLS[port.protocol], port.published_port): service.name
        for service, port in _ingress_ports(view)
    }


def _ingress_ports(view: RoutingView) -> Iterator[tuple[FoundService, api.PortConfig]]:
    """Yield the mesh's ports. It also forwards the host-mode ports of private networks."""
    network = ingress_id(view)
    private = {view.tasks[key].service_id for key in view.private if key in view.tasks}
    return (
        (service, port)
        for service in view.services.values()
        if any(attachment.id == network for attachment in service.networks)
        for port in service.ports
        if port.published_port and (port.publish_mode == INGRESS or service.id in private)
    )


def list_published_ports(
    view: RoutingView,
    addresses: Mapping[str, Sequence[str]],
    contested: AbstractSet[PortKey] = frozenset(),
) -> tuple[PublishedPort, ...]:
    """Return the published ports that have a backend or are contested. The others need no rule.

    `addresses` lists the host's addresses by interface.
    """
    network = ingress_id(view)
    nodes = {node_id: peer.address for node_id, peer in list_peers(view).items()}
    ports = (
        _plan_port(service, port, view, nodes, network, addresses)
        for service, port in _ingress_ports(view)
    )
    served = (port for port in ports if port.has_backend or port.key in contested)
    return tuple(sorted(served, key=lambda published: published.key))


def _plan_port(  # noqa: PLR0917
    service: FoundService,
    port: api.PortConfig,
    view: RoutingView,
    nodes: Mapping[str, str],
    network: str,
    addresses: Mapping[str, Sequence[str]],
) -> PublishedPort:
    bind_address = listening.bind_address(service.listen, port)
    eligible = [task for task in view.service_tasks(service.id) if network in task.addresses]
    if port.publish_mode != INGRESS:
        eligible = [task for task in eligible if task.id in view.private]
    unready = view.unready if port.protocol == api.PortConfig.TCP else frozenset()
    local_tasks = [
        task
        for task in eligible
        if task.node_id == view.node_id and (task.id, _listen_port(task, port)) not in unready
    ]
    remote_tasks = [
        task for task in eligible if task.node_id != view.node_id and task.node_id in nodes
    ]
    replicas, prefer_local = None, service.prefer_local
    if listening.is_domain_port(port):
        prefer_local &= not service.affinity
        serving = local_tasks if prefer_local and local_tasks else local_tasks + remote_tasks
        loopbacks = replica_addresses.assign(serving, affinity=service.affinity)
        replicas = tuple(
            Replica(
                loopbacks.get(task.id, ()),
                task.addresses[network],
                _listen_port(task, port),
                "" if task.node_id == view.node_id else nodes[task.node_id],
            )
            for task in serving
        )
    unhealthy = () if local_tasks else view.unhealthy_tasks(service.id)
    standby = [
        task
        for task in unhealthy
        if task.starting and task.node_id == view.node_id and network in task.addresses
    ]
    local_tasks += standby
    tasks_per_node = Counter(nodes[task.node_id] for task in remote_tasks)
    return PublishedPort(
        protocol=_PROTOCOLS[port.protocol],
        port=port.published_port,
        service=service.name,
        local_tasks=tuple(
            (task.addresses[network], _listen_port(task, port)) for task in local_tasks
        ),
        remote_nodes=tuple(sorted(tasks_per_node.items())),
        is_process=any(task.id in view.processes for task in local_tasks),
        listen=tuple(listening.addresses(bind_address, addresses)) if bind_address else None,
        prefer_local=prefer_local and not standby,
        is_standby=bool(standby),
        replicas=replicas,
    )


def _listen_port(task: FoundTask, port: api.PortConfig) -> int:
    """Return the port that a task listens on, which its node may have assigned dynamically."""
    return task.chosen_ports.get(port.target_port, port.target_port)


def tcp_ports(view: RoutingView) -> dict[str, set[int]]:
    """Return the TCP ports that the local tasks are expected to listen on, by task ID."""
    return {
        task.id: {
            _listen_port(task, port)
            for port in view.services[task.service_id].ports
            if port.publish_mode == INGRESS and port.protocol == api.PortConfig.TCP
        }
        for task in view.tasks.values()
        if task.node_id == view.node_id and not task.starting and task.service_id in view.services
    }


def forwarding_targets(ports: Iterable[PublishedPort]) -> frozenset[str]:
    """Return the ingress addresses of the nodes that this node forwards connections to."""
    return frozenset(
        address
        for published in ports
        if published.uses_remote_nodes
        for address, _ in published.remote_nodes
    )


def exclude_unreachable(
    ports: Iterable[PublishedPort], unreachable: AbstractSet[str]
) -> tuple[PublishedPort, ...]:
    """Remove unreachable nodes from each port's backends.

    If that would leave no backend, they are kept, because the fault may be on this node.
    """
    result = []
    for published in ports:
        reachable = tuple(node for node in published.remote_nodes if node[0] not in unreachable)
        has_backend = reachable or published.local_tasks
        result.append(replace(published, remote_nodes=reachable) if has_backend else published)
    return tuple(result)


def list_site_replicas(
    ports: Iterable[PublishedPort], unreachable: AbstractSet[str]
) -> list[tuple[str, int]]:
    """Return the proxy's address of each replica on a reachable node, starting with this node."""
    replicas = sorted(
        (replica.node, replica.loopbacks[0], published.port)
        for published in ports
        for replica in published.replicas or ()
        if replica.loopbacks and replica.node not in unreachable
    )
    return [(address, port) for _, address, port in replicas]


def removed_backends(
    old: Iterable[PublishedPort], new: Iterable[PublishedPort]
) -> frozenset[Backend]:
    """Return the backends that are in `old` but not in `new`."""
    return _backends(old) - _backends(new)


def _backends(ports: Iterable[PublishedPort]) -> frozenset[Backend]:
    backends = set()
    for published in ports:
        if published.uses_remote_nodes:
            backends |= {
                Backend(published.protocol, port=published.port, node=address)
                for address, _ in published.remote_nodes
            }
        if published.is_standby and published.uses_remote_nodes:
            continue  # so that UDP flows move to a healthy task
        if published.is_process and published.protocol == "udp":  # reached at any host address
            backends |= {
                Backend(published.protocol, port=port) for _, port in published.local_tasks
            }
        else:
            backends |= {
                Backend(published.protocol, address, port)
                for address, port in published.local_tasks
            }
    return frozenset(backends)

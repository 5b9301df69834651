"""Compute the overlay networks that should exist on this host."""

from collections.abc import Iterable, Mapping
from dataclasses import dataclass
from ipaddress import IPv4Interface
from typing import Final

from swarmd import api
from swarmd.api import networks
from swarmd.api.protos.discovery_pb2 import FoundNode, FoundService
from swarmd.config import DEFAULT_DATA_PATH_PORT
from swarmd.rules.networking.endpoints import is_managed
from swarmd.rules.networking.private_networks import shares_host_network
from workers.agent.networks.overlay import wireguard

VXLAN_IDS: Final = "com.docker.network.driver.overlay.vxlanid_list"
MTU: Final = "com.docker.network.driver.mtu"


@dataclass(frozen=True, slots=True)
class HostNetwork:
    """The desired configuration of one overlay network on this host."""

    id: str
    name: str
    vxlan_id: int
    node_address: IPv4Interface
    """This node's address on the network, which is also the gateway of its containers."""
    task_addresses: frozenset[str] = frozenset()
    """The addresses of the local processes that share the host's network."""
    peers: frozenset[str] = frozenset()
    """The VXLAN endpoints of the other nodes: WireGuard addresses if the network is encrypted."""
    port: int = DEFAULT_DATA_PATH_PORT
    mtu: int = 0
    """The MTU from the network's options, or 0 for the largest that fits."""
    is_internal: bool = False
    underlay: str = ""
    """The WireGuard device, if the network is encrypted."""
    is_ingress: bool = False
    peer_addresses: frozenset[str] = frozenset()
    """The other nodes' addresses on the network."""
    uses_ipv6: bool = False
    """Whether any node on the network, including this one, receives its traffic over IPv6."""
    has_chosen_subnet: bool = False
    """Whether the user chose the subnet or its pool, which overrides the host's routes."""
    is_alone: bool = False
    """Whether no other node is known, so that the network needs no tunnel."""

    @property
    def bridge(self) -> str:
        return f"sw{self.vxlan_id}"

    @property
    def vxlan_device(self) -> str:
        return f"vx{self.vxlan_id}"

    @property
    def vxlan6_device(self) -> str:
        return f"vx{self.vxlan_id}-6"

    @property
    def mac(self) -> str:
        """The bridge's MAC address, which lets other nodes identify the sender of a packet."""
        return mac(self.node_address.ip.packed)


def mac(address: bytes) -> str:
    """Return the bridge MAC address for a node's packed IP address."""
    return ":".join(f"{byte:02x}" for byte in b"\x02\x53" + address)


def desired_networks(
    node: api.Node,
    tasks: Iterable[api.Task],
    nodes: Mapping[str, FoundNode],
    services: Iterable[FoundService],
) -> dict[str, HostNetwork]:
    """Return the networks that this host needs, by ID.

    `tasks` are the active local tasks; `nodes` and `services` come from service discovery. The
    ingress network is included only once a service publishes a port on it.
    """
    task_addresses: dict[str, set[str]] = {}
    ingress = {
        attachment.network.id
        for attachment in node.attachments
        if networks.is_ingress(attachment.network)
    }
    used = {
        network.id for service in services for network in service.networks if network.id in ingress
    }
    for task in tasks:
        for attachment in filter(is_managed, task.networks):
            used.add(attachment.network.id)
            if shares_host_network(task):
                task_addresses.setdefault(attachment.network.id, set()).add(
                    _strip_prefix(attachment.addresses[0])
                )
    return {
        attachment.network.id: _build_network(
            node, attachment, task_addresses.get(attachment.network.id, ()), nodes
        )
        for attachment in filter(is_managed, node.attachments)
        if attachment.network.id in used
    }


def networks_in_use(tasks: Iterable[api.Task]) -> set[str]:
    """Return the IDs of the tasks' networks, plus the WireGuard ID if any is encrypted."""
    attached = [
        attachment.network for task in tasks for attachment in filter(is_managed, task.networks)
    ]
    tunnel = {wireguard.DEVICE_ID for network in attached if networks.is_encrypted(network.spec)}
    return {network.id for network in attached} | tunnel


def task_bridges(task: api.Task) -> list[str]:
    """Return the bridges of a task's networks."""
    return [f"sw{_vxlan_id(item.network)}" for item in filter(is_managed, task.networks)]


def _vxlan_id(network: api.Network) -> int:
    return int(network.driver_state.options[VXLAN_IDS].partition(",")[0])


def _build_network(
    node: api.Node,
    attachment: api.NetworkAttachment,
    task_addresses: Iterable[str],
    nodes: Mapping[str, FoundNode],
) -> HostNetwork:
    network, options = attachment.network, attachment.network.driver_state.options
    mtu = options.get(MTU, "")
    members = [
        member
        for member in nodes.values()
        if member.id != node.id and network.id in member.addresses
    ]
    peers, underlay = {member.host for member in members}, ""
    if networks.is_encrypted(network.spec):
        peers = {wireguard.address(member.id) for member in members if member.wireguard_key}
        underlay = wireguard.device(node.id)
    hosts = [member.host for member in (*members, nodes.get(node.id, FoundNode()))]
    return HostNetwork(
        id=network.id,
        name=network.spec.annotations.name,
        vxlan_id=_vxlan_id(network),
        node_address=IPv4Interface(attachment.addresses[0]),
        task_addresses=frozenset(task_addresses),
        peers=frozenset(peers),
        port=node.VXLANUDPPort or DEFAULT_DATA_PATH_PORT,
        mtu=int(mtu) if mtu.isdecimal() else 0,
        is_internal=network.spec.internal,
        underlay=underlay,
        is_ingress=networks.is_ingress(network),
        peer_addresses=frozenset(member.addresses[network.id] for member in members),
        uses_ipv6=any(":" in host for host in hosts),
        has_chosen_subnet=bool(network.spec.ipam.configs) or networks.ROUTED_POOL in options,
        is_alone=nodes.keys() <= {node.id},
    )


def _strip_prefix(address: str) -> str:
    return address.partition("/")[0]

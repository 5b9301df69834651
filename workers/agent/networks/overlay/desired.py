"""Which networks should be on this host, and how (pure)."""

from collections.abc import Iterable, Mapping
from dataclasses import dataclass
from ipaddress import IPv4Address, IPv4Interface
from typing import Final

from swarmd import api
from swarmd.api import networks
from swarmd.api.engines import EngineKind, engine_of
from swarmd.api.protos.discovery_pb2 import FoundNode, FoundService
from workers.agent.networks.overlay import wireguard

VXLAN_IDS: Final = "com.docker.network.driver.overlay.vxlanid_list"
MTU: Final = "com.docker.network.driver.mtu"
DEFAULT_PORT: Final = 4789


@dataclass(frozen=True, slots=True)
class HostNetwork:
    """One network as it is to stand on this host."""

    id: str
    name: str
    vxlan_id: int
    node_address: IPv4Interface
    """This node's own address there, which is its containers' gateway."""
    task_addresses: frozenset[str] = frozenset()
    """The addresses of host tasks."""
    peers: frozenset[str] = frozenset()
    """Where the other nodes that are on it are reached; in the tunnel, where it is encrypted."""
    port: int = DEFAULT_PORT
    mtu: int = 0
    """As its owner asks; 0 for as much as fits."""
    is_internal: bool = False
    underlay: str = ""
    """The WireGuard device by which alone it is carried, where it is encrypted."""

    @property
    def bridge(self) -> str:
        return f"sw{self.vxlan_id}"

    @property
    def vxlan_device(self) -> str:
        return f"vx{self.vxlan_id}"

    @property
    def mac(self) -> str:
        """Of its bridge: others can tell by it from which node a packet comes."""
        return mac(self.node_address.ip.packed)


def mac(address: bytes) -> str:
    """The bridge's on the node with that address."""
    return ":".join(f"{byte:02x}" for byte in b"\x02\x53" + address)


def container_mac(address: str) -> str:
    """Docker Engines make it from the address."""
    return ":".join(f"{byte:02x}" for byte in b"\x02\x42" + IPv4Address(address).packed)


def desired_networks(
    node: api.Node,
    tasks: Iterable[api.Task],
    others: Mapping[str, FoundNode],
    services: Iterable[FoundService],
) -> dict[str, HostNetwork]:
    """By network id. `tasks` are those here that have not ended, the others all that are known.

    The ingress network is there once a service publishes a port by it: whoever does not, has none
    of its devices.
    """
    guests: dict[str, set[str]] = {}
    ingress = {one.network.id for one in node.attachments if networks.is_ingress(one.network)}
    used = {each.id for one in services for each in one.networks if each.id in ingress}
    for task in tasks:
        for one in filter(is_managed, task.networks):
            used.add(one.network.id)
            if engine_of(task) is EngineKind.SUPERVISOR:
                guests.setdefault(one.network.id, set()).add(_plain(one.addresses[0]))
    return {
        one.network.id: _network(node, one, guests.get(one.network.id, ()), others)
        for one in filter(is_managed, node.attachments)
        if one.network.id in used
    }


def networks_in_use(tasks: Iterable[api.Task]) -> set[str]:
    """What devices on this host are there for: the networks of these tasks, and their tunnel."""
    found = [one.network for task in tasks for one in filter(is_managed, task.networks)]
    tunnel = {wireguard.DEVICE_ID for one in found if networks.is_encrypted(one.spec)}
    return {one.id for one in found} | tunnel


def is_managed(attachment: api.NetworkAttachment) -> bool:
    """Whoever has it is on a network that swarmd's nodes carry, with an address."""
    return attachment.network.driver_state.name == networks.NODES and bool(attachment.addresses)


def _network(
    node: api.Node,
    own: api.NetworkAttachment,
    guests: Iterable[str],
    others: Mapping[str, FoundNode],
) -> HostNetwork:
    network, options = own.network, own.network.driver_state.options
    mtu = options.get(MTU, "")
    on_it = [one for one in others.values() if one.id != node.id and network.id in one.addresses]
    peers, underlay = {one.host for one in on_it}, ""
    if networks.is_encrypted(network.spec):
        peers = {wireguard.address(one.id) for one in on_it if one.wireguard_key}
        underlay = wireguard.device(node.id)
    return HostNetwork(
        id=network.id,
        name=network.spec.annotations.name,
        vxlan_id=int(options[VXLAN_IDS].partition(",")[0]),
        node_address=IPv4Interface(own.addresses[0]),
        task_addresses=frozenset(guests),
        peers=frozenset(peers),
        port=node.VXLANUDPPort or DEFAULT_PORT,
        mtu=int(mtu) if mtu.isdecimal() else 0,
        is_internal=network.spec.internal,
        underlay=underlay,
    )


def _plain(address: str) -> str:
    return address.partition("/")[0]

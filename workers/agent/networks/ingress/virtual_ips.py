"""Choose the backends of each virtual IP and generate the rules that balance it.

Every node balances the connections of its own tasks. A local route makes the node respond to ARP
requests for the virtual IP, and a bridge rule discards the requests of other nodes' tasks.

The first packet of a connection is translated to a task's address. Its source becomes the node's
address on the network, as in Docker, so that replies pass through the same translation.
"""

from collections.abc import Iterable, Iterator, Mapping, Sequence
from collections.abc import Set as AbstractSet
from dataclasses import dataclass
from typing import Final

from swarmd.api.protos.discovery_pb2 import FoundService, FoundTask
from workers.agent.networks.ingress.plan import Attachment, Peer
from workers.agent.networks.view import RoutingView
from workers.common.nftables.tables import Chain, Elements, Table, round_robin

TABLE: Final = "swarmd-vip"
ARP_TABLE: Final = "swarmd-vip-arp"


@dataclass(frozen=True, slots=True)
class Target:
    """A task behind a virtual IP."""

    address: str
    udp_address: str
    """For a local host process, the node's address, because a wildcard socket replies from it."""
    ports: Mapping[int, int]
    """Maps target ports to the dynamic ports that the task listens on."""

    def destination(self, protocol: str, port: int) -> tuple[str, int]:
        """Return the address and port to which a port of the virtual IP is translated."""
        return self.udp_address if protocol == "udp" else self.address, self.ports.get(port, port)


@dataclass(frozen=True, slots=True)
class VirtualIP:
    """A service's address on one network."""

    address: str
    attachment: Attachment
    targets: tuple[Target, ...]


def node_addresses(view: RoutingView) -> dict[str, str]:
    """Return this node's address by network ID. The ingress network only serves published ports."""
    node = view.nodes.get(view.node_id)
    return {
        network.id: node.addresses[network.id]
        for network in view.networks.values()
        if node is not None and network.id in node.addresses and not network.ingress
    }


def list_peers(view: RoutingView, network_id: str) -> list[Peer]:
    """Return the other nodes on a network."""
    return [
        Peer(node.host, node.addresses[network_id])
        for node in view.nodes.values()
        if node.id != view.node_id and network_id in node.addresses
    ]


def list_virtual_ips(
    view: RoutingView,
    attachments: Mapping[str, Attachment],
    unreachable: AbstractSet[str],
) -> Iterator[VirtualIP]:
    """Yield the virtual IPs on this node's networks. `unreachable` holds nodes' addresses."""
    down = {
        (node.id, network_id)
        for node in view.nodes.values()
        for network_id, address in node.addresses.items()
        if address in unreachable
    }
    for service in view.services.values():
        for network in service.networks:
            if not network.virtual_ip or network.id not in attachments:
                continue
            attachment = attachments[network.id]
            targets = []
            for task in _choose_tasks(view, service, network.id, down):
                address = task.addresses[network.id]
                udp_address = attachment.node.address if task.id in view.processes else address
                targets.append(Target(address, udp_address, dict(task.chosen_ports)))
            yield VirtualIP(network.virtual_ip, attachment, tuple(targets))


def _choose_tasks(
    view: RoutingView,
    service: FoundService,
    network_id: str,
    down: AbstractSet[tuple[str, str]],
) -> list[FoundTask]:
    tasks = [task for task in view.service_tasks(service.id) if network_id in task.addresses]
    preferred = [task for task in tasks if service.prefer_local and task.node_id == view.node_id]
    reachable = [task for task in tasks if (task.node_id, network_id) not in down]
    return preferred or reachable or tasks  # if all are unreachable, the fault may be on this node


def build_table(vips: Sequence[VirtualIP], process_addresses: Mapping[str, str]) -> Table:
    """Build the NAT table. `process_addresses` maps local host processes to the node's address."""
    verdicts = {f"{vip.address} : goto {_chain_name(vip)}" for vip in vips}
    bridges = {f'{vip.address} . "{vip.attachment.device}"' for vip in vips}
    sources = {f"{vip.address} : {vip.attachment.node.address}" for vip in vips}
    processes = {f"{process} : {node}" for process, node in process_addresses.items()}
    sets = {
        "sw-addresses": Elements("ipv4_addr", {vip.address for vip in vips}),
        "sw-bridges": Elements("ipv4_addr . ifname", bridges),
        "sw-sources": Elements("ipv4_addr : ipv4_addr", sources),
        "sw-services": Elements("ipv4_addr : verdict", verdicts),
        "sw-processes": Elements("ipv4_addr : ipv4_addr", processes),
    }
    balance = "meta l4proto { tcp, udp, sctp } ip daddr vmap @sw-services"
    # An untranslated connection must not reach the host's own listeners.
    refuse = ("ip daddr @sw-addresses goto sw-refuse",)
    chains = {
        **{_chain_name(vip): Chain(tuple(_balancing_rules(vip))) for vip in vips},
        "sw-refuse": Chain(("meta l4proto icmp accept", "reject with tcp reset", "reject")),
        "sw-from-containers": Chain(
            ("ip daddr @sw-addresses ip daddr . iifname != @sw-bridges drop", balance),
            "type nat hook prerouting priority -115;",
        ),
        "sw-from-host": Chain((balance,), "type nat hook output priority -115;"),
        # See Target.udp_address. This runs after the redirects for DNS and dynamic ports.
        "sw-to-processes": Chain(
            ("meta l4proto udp socket wildcard 1 dnat to ip daddr map @sw-processes",),
            "type nat hook prerouting priority -108;",
        ),
        "sw-refuse-containers": Chain(refuse, "type filter hook input priority -10;"),
        "sw-refuse-host": Chain(refuse, "type filter hook output priority -10;"),
        "sw-source": Chain(
            (
                # `masquerade` would forget a connection that a VPN's rule briefly reroutes.
                'oifname "sw*" snat to ct original ip daddr map @sw-sources',
                # Keep Docker from masquerading connections between local host processes.
                "ct original ip daddr @sw-addresses snat to ip saddr",
            ),
            "type nat hook postrouting priority 94;",
        ),
    }
    return Table(TABLE, sets, chains)


def build_arp_table(vips: Iterable[VirtualIP]) -> Table:
    """Build the table that keeps ARP for virtual IPs within each node."""
    rules = tuple(
        f'iifname "vx*" arp {field} ip @sw-addresses drop' for field in ("daddr", "saddr")
    )
    return Table(
        ARP_TABLE,
        sets={"sw-addresses": Elements("ipv4_addr", {vip.address for vip in vips})},
        chains={"sw-from-nodes": Chain(rules, "type filter hook prerouting priority -200;")},
        family="bridge",
    )


def _chain_name(vip: VirtualIP) -> str:
    return f"sw-vip-{vip.address}"


def _balancing_rules(vip: VirtualIP) -> Iterator[str]:
    targets = vip.targets
    if not targets:
        yield f"dnat to {vip.address}"  # skips other NAT chains, such as those of published ports
        return
    for port in sorted({port for target in targets for port in target.ports}):
        for protocol in ("tcp", "udp"):
            pairs = ["{} . {}".format(*target.destination(protocol, port)) for target in targets]
            yield f"{protocol} dport {port} dnat ip addr . port to {round_robin(pairs)}"
    if any(target.udp_address != target.address for target in targets):
        yield f"meta l4proto udp dnat to {round_robin([target.udp_address for target in targets])}"
    yield f"dnat to {round_robin([target.address for target in targets])}"

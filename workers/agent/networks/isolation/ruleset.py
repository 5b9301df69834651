"""Generate the nftables tables that isolate overlay networks.

In nftables, `accept` ends only the current chain, so these rules never open anything that the
host's own firewall blocks. Established connections are not examined.
"""

import ipaddress
from collections.abc import Collection, Iterable, Iterator, Mapping
from dataclasses import dataclass
from typing import Final

from swarmd.api.protos.discovery_pb2 import FoundNode
from workers.agent.networks.isolation import private_tasks
from workers.agent.networks.isolation.private_tasks import PrivateTasks
from workers.agent.networks.isolation.processes import Process
from workers.agent.networks.overlay.desired import HostNetwork
from workers.common.nftables.tables import Chain, Table

NAME: Final = "swarmd-filter"
_MARK: Final = 0x5E000000  # identifies the networks of a local sender
ESTABLISHED: Final = "ct state established,related accept"
NOT_SYN: Final = "tcp flags & (syn | ack) != syn accept"  # conntrack forgets idle connections
_REJECT: Final = ("meta l4proto tcp reject with tcp reset", "reject")
_VXLAN_ID: Final = "@th,96,24"
_QUOTED_PORT: Final = "@th,400,16"  # in the packet that an ICMPv6 error quotes
_QUOTED_VXLAN_ID: Final = "@th,480,24"


@dataclass(frozen=True, slots=True)
class Policy:
    """The input from which the rules are generated."""

    networks: tuple[HostNetwork, ...] = ()
    node_sources: frozenset[str] = frozenset()
    """The addresses and subnets that may send VXLAN packets, or empty if they are unknown."""
    data_path: str = ""
    """The only local address that accepts VXLAN packets, if one was chosen."""
    restricted_interfaces: frozenset[str] = frozenset()
    """The interfaces that forward packets only because swarmd needs it."""
    processes: tuple[Process, ...] = ()
    private: PrivateTasks | None = None


def node_sources(nodes: Collection[FoundNode]) -> frozenset[str]:
    """Return the valid sources of VXLAN packets, or none if no node has reported any."""
    sources = {source for node in nodes for source in node.source_addresses}
    return frozenset(sources | {node.host for node in nodes} if sources else ())


def build_table(policy: Policy) -> Table:
    """Build the main table. The policy must have a network."""
    groups = sorted({process.networks for process in policy.processes}, key=sorted)
    marks = {group: _MARK | number for number, group in enumerate(groups, 1)}
    chains = {
        "sw-vxlan": Chain(tuple(_vxlan_rules(policy))),
        "sw-untrack-in": _base_chain("prerouting", -310, _untrack_incoming_rules(policy)),
        "sw-untrack-out": _base_chain(
            "output", -310, [f"{_match_vxlan(policy)} fib daddr type != local notrack"]
        ),
        "sw-prerouting": _base_chain("prerouting", -140, _prerouting_rules(policy)),
        "sw-forward": _base_chain("forward", -10, _forward_rules(policy)),
        "sw-input": _base_chain("input", -10, _input_rules(policy)),
    }
    if policy.processes:
        chains["sw-output"] = _base_chain("output", -10, _output_rules(policy))
    for process in policy.processes:
        for direction, rules in (("to", _inbound_rules), ("from", _outbound_rules)):
            name = f"sw-{direction}-{process.cgroup_id}"
            chains[name] = Chain(tuple(rules(process, policy, marks)))
    sets = private_tasks.build_sets(policy.private) if policy.private else {}
    if policy.private:
        chains |= private_tasks.build_chains(policy.private, policy.networks)
    return Table(NAME, sets, chains, "inet")


def build_bridge_table(policy: Policy) -> Table | None:
    """Build the table that stops containers from contacting other tasks over the ingress network.

    That network connects every service that publishes a port, whatever its own networks are.
    """
    ingress = next((network for network in policy.networks if network.is_ingress), None)
    if ingress is None:
        return None
    subnet, node = ingress.node_address.network, ingress.node_address.ip
    rules = (
        f"ip daddr {_set({str(node), *ingress.peer_addresses})} accept",
        f'iifname "veth*" ip daddr {subnet} drop',  # also matches containers that start later
    )
    chains = {"sw-prerouting": _base_chain("prerouting", -300, rules)}
    return Table(NAME, chains=chains, family="bridge")


def _base_chain(hook: str, priority: int, rules: Iterable[str]) -> Chain:
    return Chain(tuple(rules), f"type filter hook {hook} priority {priority};")


def _set(elements: Iterable[object]) -> str:
    return f"{{ {', '.join(sorted(map(str, elements)))} }}"


def _interfaces(names: Iterable[str]) -> str:
    return _set(f'"{name}"' for name in names)


def _subnets(networks: Iterable[HostNetwork]) -> str:
    return _set(ipaddress.collapse_addresses(network.node_address.network for network in networks))


def _node_addresses(policy: Policy) -> str:
    return _set(network.node_address.ip for network in policy.networks)


def _match_vxlan(policy: Policy) -> str:
    """Match only swarmd's VXLAN IDs, because other programs may share the port."""
    ids = _set(network.vxlan_id for network in policy.networks)
    return f"udp dport {policy.networks[0].port} {_VXLAN_ID} {ids}"


def _untrack_incoming_rules(policy: Policy) -> Iterator[str]:
    """Exempt VXLAN from conntrack, in which each inner connection would leave two more entries."""
    if peers := {peer for network in policy.networks for peer in network.peers if ":" not in peer}:
        yield f"ip daddr {_set(peers)} accept"  # This host may translate that address for a guest.
    yield f"{_match_vxlan(policy)} fib daddr type local notrack"
    # An error about an untracked packet would be invalid, and firewalls drop those.
    ids = _set(network.vxlan_id for network in policy.networks)
    quoted = f"{_QUOTED_PORT} {policy.networks[0].port} {_QUOTED_VXLAN_ID} {ids}"
    yield f"icmpv6 type packet-too-big {quoted} fib daddr type local notrack"


def _vxlan_rules(policy: Policy) -> Iterator[str]:
    for tunnel in {network.underlay for network in policy.networks} - {""}:
        yield f'iifname "{tunnel}" accept'
    yield f"iifname {_interfaces(network.bridge for network in policy.networks)} drop"
    if policy.data_path:
        yield f"{'ip6' if ':' in policy.data_path else 'ip'} daddr != {policy.data_path} drop"
    if not policy.node_sources:
        return
    ipv4, ipv6 = [], []
    for source in policy.node_sources:
        try:
            subnet = ipaddress.ip_network(source.partition("%")[0], strict=False)
        except ValueError:
            continue  # reported by another node, so it cannot be trusted
        if isinstance(subnet, ipaddress.IPv4Network):
            ipv4.append(subnet)
        else:
            ipv6.append(subnet)
    if ipv4:
        yield f"ip saddr {_set(ipaddress.collapse_addresses(ipv4))} accept"
    if ipv6:
        yield f"ip6 saddr {_set(ipaddress.collapse_addresses(ipv6))} accept"
    yield "counter drop"


def _prerouting_rules(policy: Policy) -> Iterator[str]:
    """Accept a network's addresses only from its own bridge. This runs before destination NAT."""
    yield ESTABLISHED
    for field in ("saddr", "daddr"):  # a bridge keeps route_localnet after its last such task
        yield f'iifname "sw*" ip {field} 127.0.0.0/8 drop'
    if policy.private:
        yield private_tasks.PREROUTING_RULE
    yield f"ip daddr != {_subnets(policy.networks)} accept"
    yield 'iifname "lo" accept'
    yield f"ip daddr {_node_addresses(policy)} accept"  # these serve the published ports
    for network in policy.networks:
        yield f'ip daddr {network.node_address.network} iifname != "{network.bridge}" counter drop'


def _forward_rules(policy: Policy) -> Iterator[str]:
    bridges = _interfaces(network.bridge for network in policy.networks)
    yield ESTABLISHED
    # Masquerading would give a container's packets the address of this node.
    for source in (bridges, '"docker0"'):
        yield f"iifname {source} oifname != {bridges} udp dport {policy.networks[0].port} drop"
    if policy.private:
        yield private_tasks.FORWARD_RULE
    if policy.restricted_interfaces:
        yield f"iifname {bridges} accept"
        yield f"oifname {bridges} ct status dnat accept"
        # With br_netfilter, frames that a bridge switches between its ports also pass this chain.
        pairs = (f'"{name}" . "{name}"' for name in policy.restricted_interfaces)
        yield f'meta iifkind "bridge" iifname . oifname {_set(pairs)} accept'
        restricted = _interfaces(policy.restricted_interfaces)
        yield f"meta nfproto ipv4 iifname {restricted} counter drop"


def _input_rules(policy: Policy) -> Iterator[str]:
    yield f"{_match_vxlan(policy)} goto sw-vxlan"
    if policy.private:
        yield private_tasks.INPUT_RULE
    if policy.processes:
        yield ESTABLISHED
        yield NOT_SYN
        # Published ports. Connections to a task address or a virtual IP are checked further.
        yield "ct status dnat meta nfproto ipv6 accept"
        yield f"ct status dnat ct original ip daddr != {_subnets(policy.networks)} accept"
        yield f"ct status dnat ct original ip daddr {_node_addresses(policy)} accept"
        yield from dispatch(policy.processes, "to")


def _output_rules(policy: Policy) -> Iterator[str]:
    yield ESTABLISHED
    yield NOT_SYN
    yield f"{_match_vxlan(policy)} accept"  # encapsulated packets keep the sender's socket
    yield from dispatch(policy.processes, "from")


def dispatch(processes: Iterable[Process], direction: str) -> Iterator[str]:
    """Yield the rules that send each process's packets to its own chain."""
    for process in processes:
        match = f'socket cgroupv2 level {process.level} "{process.cgroup}"'
        yield f"{match} goto sw-{direction}-{process.cgroup_id}"


def _inbound_rules(
    process: Process, policy: Policy, marks: Mapping[frozenset[str], int]
) -> Iterator[str]:
    for protocol, ports in sorted(process.host_ports):
        yield f"{protocol} dport {ports} accept"
    for network in policy.networks:
        if network.id in process.networks:
            yield f'iifname "{network.bridge}" accept'
        elif network.is_ingress and process.ingress_address:
            yield f'iifname "{network.bridge}" ip daddr {process.ingress_address} accept'
    unrelated = [hex(mark) for group, mark in marks.items() if not group & process.networks]
    condition = f" meta mark != {_set(unrelated)}" if unrelated else ""
    yield f'iifname "lo"{condition} accept'
    yield from _REJECT


def _outbound_rules(
    process: Process, policy: Policy, marks: Mapping[frozenset[str], int]
) -> Iterator[str]:
    yield f"fib daddr type local meta mark 0 meta mark set {marks[process.networks]:#x}"
    yield f"ct original ip daddr {_node_addresses(policy)} accept"
    if process.ingress_address:
        yield f"ct original ip daddr {process.ingress_address} accept"
    if others := [network for network in policy.networks if network.id not in process.networks]:
        yield from (f"ct original ip daddr {_subnets(others)} {rule}" for rule in _REJECT)

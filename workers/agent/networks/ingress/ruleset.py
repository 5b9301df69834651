"""Generate the nftables table of the routing mesh.

A connection to a published port is looked up in a map and assigned to the service's tasks in turn.
For a remote task, it is translated to FORWARD_ADDRESS and routed through that task's node, which
picks one of its own tasks. No host owns that address, so the second node can forward the connection
again, even back to the first, if it has just lost its task.

The client's source address is preserved, so replies must return along the same path. Each
connection therefore records the next node in its conntrack mark and the previous node in its
conntrack zone. The `routes` module installs a route for each node.

Source NAT is used only if replies could not return otherwise: for clients that connect to
localhost, for local containers, and for a node whose connection is routed back to one of its own
tasks.
"""

from collections.abc import Iterable, Iterator
from ipaddress import IPv4Address
from typing import Final

from swarmd.rules.lifecycle.health_checks import PACKET_MARK
from workers.agent.networks.ingress import plan, replica_addresses
from workers.agent.networks.ingress.listeners import ANY_ADDRESS
from workers.agent.networks.ingress.plan import Peer, Plan, PublishedPort
from workers.agent.networks.overlay import desired
from workers.common.nftables.tables import Chain, Elements, Table, round_robin

NAME: Final = "swarmd"
MARK: Final = 0x5D000000
MARK_MASK: Final = 0xFF000000
REPLY_BIT: Final = 0x01000000
"""Part of MARK, but cleared in the packet mark of a request."""
FORWARD_ADDRESS: Final = "240.93.0.1"
LOCAL_ZONE: Final = 0xFFFF  # conntrack zone of connections from local containers
_RETURNED_TTL: Final = 6
_PORT: Final = "meta l4proto . th dport"
_FORWARDED: Final = f"ct direction original ct mark & {MARK_MASK:#x} == {MARK:#x}"
_MARK_REQUEST: Final = f"meta mark set ct mark ^ {REPLY_BIT:#x}"
_IS_MARKED: Final = f"meta mark & {MARK_MASK ^ REPLY_BIT:#x} == {MARK ^ REPLY_BIT:#x}"


def mac(peer: Peer) -> str:
    """Return the MAC address of a node's ingress bridge."""
    return desired.mac(IPv4Address(peer.address).packed)


def mark(peer: Peer) -> int:
    """Return the firewall mark that routes packets to a node."""
    return address_mark(peer.address)


def address_mark(address: str) -> int:
    return MARK | plan.node_number(address)


def build_table(plan: Plan) -> Table:
    """Build the complete table for this node."""
    port_chains = {
        _chain_name(port): Chain(tuple(_balancing_rules(port, plan))) for port in plan.ports
    }
    return Table(NAME, sets=_build_sets(plan), chains={**port_chains, **_build_fixed_chains(plan)})


def _chain_name(published: PublishedPort) -> str:
    return f"sw-{published.protocol}-{published.port}"


def _key(protocol: str, port: int) -> str:
    return f"{protocol} . {port}"


def _balancing_rules(published: PublishedPort, plan: Plan) -> Iterator[str]:
    """Yield the rules that distribute a port's connections round-robin."""
    protocol = f"meta l4proto {published.protocol}"
    comment = f'comment "{published.service}"'
    if not published.has_backend:
        # No program can listen on port 0. A UDP flow would stay there after the service is back.
        yield f"{protocol} {'drop' if published.protocol == 'udp' else 'dnat to :0'} {comment}"
        return
    yield from _replica_rules(published)
    forward = f"ct mark set {_weighted_marks(published.remote_nodes)} goto sw-onward {comment}"
    if not published.local_tasks:
        yield forward
        return
    if published.uses_remote_nodes and published.is_standby:
        yield f"ip daddr != {FORWARD_ADDRESS} {forward}"
    elif published.uses_remote_nodes:
        local = len(published.local_tasks)
        total = local + sum(count for _, count in published.remote_nodes)
        yield f"ip daddr != {FORWARD_ADDRESS} numgen inc mod {total} >= {local} {forward}"
    if published.is_process and published.protocol == "udp":
        # A UDP socket replies from the host's source address, whichever address was contacted.
        device, host = plan.attachment.device, plan.attachment.node.host
        ports = [port for _, port in published.local_tasks]
        selector = round_robin([f"{host} . {port}" for port in ports])
        yield f'iifname "{device}" {protocol} dnat ip addr . port to {selector} {comment}'
        for index, port in enumerate(ports):
            yield f"{protocol} numgen inc mod {len(ports) - index} 0 dnat to :{port} {comment}"
    else:
        selector = round_robin([f"{address} . {port}" for address, port in published.local_tasks])
        yield f"{protocol} dnat ip addr . port to {selector} {comment}"


def _replica_rules(published: PublishedPort) -> Iterator[str]:
    """Yield the rules for the proxy's connections to a particular task.

    The IP ID of a forwarded SYN identifies the task. A node that no longer has it balances the
    connection as usual, so outdated rules never lead to another service.
    """
    reachable = dict(published.remote_nodes)
    for replica in published.replicas or ():
        number = plan.node_number(replica.address)
        if not replica.node:
            action = f"meta l4proto tcp dnat to {replica.address}:{replica.port}"
            yield f"ip daddr {FORWARD_ADDRESS} ip id {number} {action}"
        elif replica.node in reachable:
            action = (
                f"ip id set {number} ct mark set {address_mark(replica.node):#x} goto sw-onward"
            )
        else:
            continue
        if replica.loopbacks:
            yield f"ip daddr {{ {', '.join(replica.loopbacks)} }} {action}"


def _weighted_marks(nodes: Iterable[tuple[str, int]]) -> str:
    """Return an expression that picks a node's mark, weighted by its number of tasks."""
    entries, total = [], 0
    for address, count in nodes:
        selector = f"{total}-{total + count - 1}" if count > 1 else f"{total}"
        entries.append(f"{selector} : {address_mark(address):#x}")
        total += count
    return f"numgen inc mod {total} map {{ {', '.join(entries)} }}"


def _build_sets(plan: Plan) -> dict[str, Elements]:
    peers, conflicts = plan.peers, plan.conflicts.taken
    wildcard_conflicts = {
        _key(protocol, port) for address, protocol, port in conflicts if address == ANY_ADDRESS
    }
    address_conflicts = {
        f"{address} . {_key(protocol, port)}"
        for address, protocol, port in conflicts
        if address != ANY_ADDRESS
    }
    verdicts = {port: f"{_key(*port.key)} : goto {_chain_name(port)}" for port in plan.ports}
    bound_verdicts = {
        f"{address} . {verdict}"
        for port, verdict in verdicts.items()
        if port.listen is not None
        for address in port.listen
    }
    return {
        # Each node's source addresses, to detect connections that return to their origin.
        "sw-itself": _elements(
            "ipv4_addr . mark",
            (f"{source} . {mark(peer):#x}" for peer in peers for source in peer.sources),
        ),
        # Each node's MAC address, to detect forwarding to the previous node.
        "sw-back": _elements(
            "ether_addr . mark", (f"{mac(peer)} . {mark(peer):#x}" for peer in peers)
        ),
        # Ports that other programs use, on all addresses or on one.
        "sw-taken": _elements("inet_proto . inet_service", wildcard_conflicts),
        "sw-taken-at": _elements("ipv4_addr . inet_proto . inet_service", address_conflicts),
        # All published ports, for connections that another node has forwarded.
        "sw-ports": _elements("inet_proto . inet_service : verdict", verdicts.values()),
        # Ports that accept clients on all addresses or on one.
        "sw-open": _elements(
            "inet_proto . inet_service : verdict",
            (verdict for port, verdict in verdicts.items() if port.listen is None),
        ),
        "sw-open-at": _elements("ipv4_addr . inet_proto . inet_service : verdict", bound_verdicts),
        # Ports that the proxy also reaches at the addresses of replicas.
        "sw-domains": _elements(
            "inet_proto . inet_service : verdict",
            (verdict for port, verdict in verdicts.items() if port.replicas is not None),
        ),
    }


def _elements(kind: str, elements: Iterable[str]) -> Elements:
    return Elements(kind, frozenset(elements))


def _build_fixed_chains(plan: Plan) -> dict[str, Chain]:
    to_bridge = f'oifname "{plan.attachment.device}"'
    snat = f"snat to {plan.attachment.node.host}"
    dispatch = "fib daddr type local jump sw-lead"
    # A neighbour can route packets for any address here. The kernel would discard those for a
    # loopback address, but only after destination NAT has replaced it.
    arriving = (
        f'iifname "{plan.attachment.device}" ip daddr {FORWARD_ADDRESS} {_PORT} vmap @sw-ports',
        f"ip daddr != 127.0.0.0/8 {dispatch}",
    )
    mark_rules = (f"{_FORWARDED} {_MARK_REQUEST}", *_reply_rules(plan))
    return {
        # Dispatch a client's connection to the chain of its port.
        "sw-lead": Chain(
            (
                f"{_PORT} @sw-taken return",
                f"ip daddr . {_PORT} @sw-taken-at return",
                f"{_PORT} vmap @sw-open",
                f"ip daddr . {_PORT} vmap @sw-open-at",
                f"ip daddr {replica_addresses.NETWORK} {_PORT} vmap @sw-domains",
            )
        ),
        # Forward a connection to the node in its conntrack mark.
        "sw-onward": Chain(
            (
                # A node's own connection cannot return to it. Its retransmission is balanced again.
                f"ip daddr {FORWARD_ADDRESS} ip saddr . ct mark @sw-itself drop",
                # Return a connection only once, because the other node may have no task either.
                f"ether saddr . ct mark @sw-back ip ttl <= {_RETURNED_TTL} drop",
                f"ether saddr . ct mark @sw-back ip ttl set {_RETURNED_TTL}",
                f"{_MARK_REQUEST} dnat to {FORWARD_ADDRESS}",
            )
        ),
        # Entry points for incoming and for locally opened connections.
        "sw-arriving": Chain(arriving, "type nat hook prerouting priority -105;"),
        "sw-asking": Chain(
            (f"meta mark != {PACKET_MARK:#x} {dispatch}",), "type nat hook output priority -105;"
        ),
        # Assign conntrack zones before connection tracking runs.
        "sw-early": Chain(
            (
                'iifname "sw*" ip daddr 127.0.0.0/8 drop',
                *_zone_rules(plan),
                f'iifname "sw*" fib daddr type local ct original zone set {LOCAL_ZONE}',
            ),
            "type filter hook prerouting priority -300;",
        ),
        # Mark incoming and locally generated packets for policy routing, after any VPN has.
        "sw-note": Chain(mark_rules, "type filter hook prerouting priority -149;"),
        "sw-answer": Chain(mark_rules, "type route hook output priority -149;"),
        # Prepare packets for the tunnel.
        "sw-fit": Chain(
            (
                # Otherwise the VXLAN packet inherits the mark and loops back into the tunnel.
                f"{to_bridge} {_IS_MARKED} meta mark set 0",
                "ct status dnat tcp flags syn tcp option maxseg size set rt mtu",
            ),
            "type filter hook postrouting priority -150;",
        ),
        # Apply source NAT if replies could not return otherwise.
        "sw-leaving": Chain(
            (
                f"{to_bridge} ip saddr 127.0.0.0/8 {snat}",
                f"{to_bridge} ct status dnat ip saddr . ct mark @sw-itself {snat}",
                f"{to_bridge} ct status dnat ct original zone {LOCAL_ZONE} {snat}",
            ),
            "type nat hook postrouting priority 95;",
        ),
    }


def _zone_rules(plan: Plan) -> Iterator[str]:
    """Yield a rule that gives each source node a zone, as two may forward identical tuples."""
    if plan.peers:
        zones = ", ".join(f"{mac(peer)} : {peer.number}" for peer in plan.peers)
        device = plan.attachment.device
        yield f'iifname "{device}" ct original zone set ether saddr map {{ {zones} }}'


def _reply_rules(plan: Plan) -> Iterator[str]:
    """Yield a rule that routes replies back through the node that forwarded the connection."""
    if plan.peers:
        marks = ", ".join(f"{peer.number} : {mark(peer):#x}" for peer in plan.peers)
        yield f"ct direction reply meta mark set ct original zone map {{ {marks} }}"

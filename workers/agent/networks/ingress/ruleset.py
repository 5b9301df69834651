"""A plan to one table of nftables (pure). The way to a task is looked up in it, not searched for.

    client ─▶ PORT of this node ─▶ a task here: its address and port
                                └▶ none here: PORT of ELSEWHERE, by way of a node that has some,
                                   which looks again

ELSEWHERE is an address that no host has. So the second node can pass a connection on as well: it
may just have lost its task, and the first not know it yet.

A client's address stays on these ways. What the last node sends back would go straight to the
client, which knows nothing of it. So each connection keeps two numbers: its mark says which node it
was passed on to, its zone which one it came from. ways.py has a route for each node.

Only where no answer would find back a connection comes from this node's own address instead: a
program here that asked at `localhost`, containers here (as for all that they send), and a node that
is led back to a task of its own.
"""

from collections.abc import Iterable, Iterator
from ipaddress import IPv4Address
from typing import Final

from workers.agent.networks.ingress import plan
from workers.agent.networks.ingress.plan import Peer, Plan, PublishedPort
from workers.agent.networks.ingress.tables import Chain, Elements, Table
from workers.agent.networks.overlay import desired

NAME: Final = "swarmd"
MARK: Final = 0x5D000000
MARK_MASK: Final = 0xFF000000
ANY_ADDRESS: Final = "0.0.0.0"  # noqa: S104  nothing is bound here
FORWARD_ADDRESS: Final = "240.93.0.1"
_FROM_HERE: Final = 0xFFFF  # by a container of this node
_PORT: Final = "meta l4proto . th dport"
_PASSED_ON: Final = f"ct direction original ct mark & {MARK_MASK:#x} == {MARK:#x}"


def mac(peer: Peer) -> str:
    """Of its bridge in the ingress network."""
    return desired.mac(IPv4Address(peer.address).packed)


def mark(peer: Peer) -> int:
    """Leads packets to that node."""
    return address_mark(peer.address)


def address_mark(address: str) -> int:
    return MARK | plan.node_number(address)


def build_table(plan: Plan) -> Table:
    """All rules of this node."""
    ways = {_name(one): Chain(tuple(_way(one, plan))) for one in plan.ports}
    return Table(NAME, sets=_sets(plan), chains={**ways, **_hooks(plan)})


def _name(entrance: PublishedPort) -> str:
    return f"{entrance.protocol}-{entrance.port}"


def _key(protocol: str, port: int) -> str:
    return f"{protocol} . {port}"


def _way(entrance: PublishedPort, plan: Plan) -> Iterator[str]:
    """Where the connections of one port go, in turn."""
    protocol = f"meta l4proto {entrance.protocol}"
    said = f'comment "{entrance.service}"'
    if not entrance.local_tasks:
        yield f"ct mark set {_shares(entrance.remote_nodes)} goto onward {said}"
    elif entrance.is_process and entrance.protocol == "udp":
        # It answers from the address that its host sends from, whichever it was asked at.
        port = entrance.local_tasks[0][1]
        yield f'iifname "{plan.attachment.device}" {protocol} dnat to {plan.attachment.node.host}:{port} {said}'
        yield f"{protocol} dnat to :{port} {said}"
    else:
        places = (
            f"{turn} : {where} . {port}" for turn, (where, port) in enumerate(entrance.local_tasks)
        )
        turns = f"numgen inc mod {len(entrance.local_tasks)} map {{ {', '.join(places)} }}"
        yield f"{protocol} dnat ip to {turns} {said}"


def _shares(others: Iterable[tuple[str, int]]) -> str:
    """Each node as often as it has tasks."""
    places, total = [], 0
    for address, count in others:
        turns = f"{total}-{total + count - 1}" if count > 1 else f"{total}"
        places.append(f"{turns} : {address_mark(address):#x}")
        total += count
    return f"numgen inc mod {total} map {{ {', '.join(places)} }}"


def _sets(plan: Plan) -> dict[str, Elements]:
    peers, taken = plan.peers, plan.conflicts
    everywhere = {_key(protocol, port) for where, protocol, port in taken if where == ANY_ADDRESS}
    somewhere = {
        f"{where} . {_key(protocol, port)}"
        for where, protocol, port in taken
        if where != ANY_ADDRESS
    }
    leads = {one: f"{_key(*one.key)} : goto {_name(one)}" for one in plan.ports}
    at = {
        f"{address} . {lead}"
        for one, lead in leads.items()
        if one.listen is not None
        for address in one.listen
    }
    return {
        "itself": _of("ipv4_addr . mark", (f"{one.host} . {mark(one):#x}" for one in peers)),
        "back": _of("ether_addr . mark", (f"{mac(one)} . {mark(one):#x}" for one in peers)),
        "taken": _of("inet_proto . inet_service", everywhere),
        "taken_at": _of("ipv4_addr . inet_proto . inet_service", somewhere),
        "ports": _of("inet_proto . inet_service : verdict", leads.values()),
        "open": _of(
            "inet_proto . inet_service : verdict",
            (lead for one, lead in leads.items() if one.listen is None),
        ),
        "open_at": _of("ipv4_addr . inet_proto . inet_service : verdict", at),
    }


def _of(kind: str, elements: Iterable[str]) -> Elements:
    return Elements(kind, frozenset(elements))


def _hooks(plan: Plan) -> dict[str, Chain]:
    outside = f'oifname "{plan.attachment.device}"'
    own_address = f"snat to {plan.attachment.node.host}"
    led = (f"ip daddr {FORWARD_ADDRESS} {_PORT} vmap @ports", "fib daddr type local jump lead")
    ways = (f"{_PASSED_ON} meta mark set ct mark", *_back(plan))
    return {
        "lead": Chain(
            (
                f"{_PORT} @taken return",
                f"ip daddr . {_PORT} @taken_at return",
                f"{_PORT} vmap @open",
                f"ip daddr . {_PORT} vmap @open_at",
            )
        ),
        "onward": Chain(
            (
                "ether saddr . ct mark @back drop",  # neither of the two nodes has a task now
                f"meta mark set ct mark dnat to {FORWARD_ADDRESS}",
            )
        ),
        "arriving": Chain(led, "type nat hook prerouting priority -105;"),
        "asking": Chain(led[1:], "type nat hook output priority -105;"),
        "early": Chain(
            (
                'iifname "sw*" ip daddr 127.0.0.0/8 drop',
                *_zones(plan),
                f'iifname "sw*" fib daddr type local ct original zone set {_FROM_HERE}',
            ),
            "type filter hook prerouting priority -300;",
        ),
        "note": Chain(ways, "type filter hook prerouting priority -150;"),
        "answer": Chain(ways, "type route hook output priority -150;"),
        "fit": Chain(
            (
                # Else the packets of its tunnel would go the same way, into the tunnel.
                f"{outside} meta mark & {MARK_MASK:#x} == {MARK:#x} meta mark set 0",
                "ct status dnat tcp flags syn tcp option maxseg size set rt mtu",
            ),
            "type filter hook postrouting priority -150;",
        ),
        "leaving": Chain(
            (
                f"{outside} ip saddr 127.0.0.0/8 {own_address}",
                f"{outside} ct status dnat ip saddr . ct mark @itself {own_address}",
                f"{outside} ct status dnat ct original zone {_FROM_HERE} {own_address}",
            ),
            "type nat hook postrouting priority 95;",
        ),
    }


def _zones(plan: Plan) -> Iterator[str]:
    """From which node it comes. Two may pass on connections that differ in nothing but that."""
    if plan.peers:
        zones = ", ".join(f"{mac(peer)} : {peer.number}" for peer in plan.peers)
        device = plan.attachment.device
        yield f'iifname "{device}" ct original zone set ether saddr map {{ {zones} }}'


def _back(plan: Plan) -> Iterator[str]:
    """Answers go to the node that the question came from."""
    if plan.peers:
        marks = ", ".join(f"{peer.number} : {mark(peer):#x}" for peer in plan.peers)
        yield f"ct direction reply meta mark set ct original zone map {{ {marks} }}"

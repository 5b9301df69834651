"""Keep a new node's traffic on the private network that the operator named.

A node's address is the source of its connection to a manager, so the address at which it joins
selects the network. Options are added only if the host would otherwise use another address.
"""

from collections.abc import Collection, Iterator, Sequence
from ipaddress import ip_address, ip_network
from typing import Final

from swarmd import api
from swarmd.api import networks, nodes
from swarmd.ctl.client.resolve import display_name
from swarmd.rpc.sockets import is_loopback, join_host_port, split_host_port

# Mesh VPNs use the shared address space of RFC 6598.
_PRIVATE_BLOCKS: Final = (*networks.PRIVATE_BLOCKS, *map(ip_network, ("100.64.0.0/10", "fc00::/7")))
ADVERTISE: Final = "advertise-remote-api"
DATA_PATH: Final = "data-path-addr"
LISTEN: Final = "listen-remote-api"


def private_addresses(named: str, members: Sequence[api.Node]) -> list[str]:
    """Return each reachable manager's address on the named network, with the leader's first.

    The list is empty unless that network is private, and every node has an address in it.
    """
    live = [node for node in members if not nodes.is_down(node)]
    if not all(_nearest_address(node, named) for node in live):
        return []
    return [
        join_host_port(_nearest_address(node, named), int(port))
        for node in sorted(live, key=lambda node: not node.manager_status.leader)
        if (port := split_host_port(node.manager_status.addr)[1])
    ]


def choose_options(
    named: str, members: Sequence[api.Node], reachable: Collection[str], explicit: Collection[str]
) -> dict[str, str]:
    """Return the options that keep a node at the named address, and override no `explicit` one.

    `reachable` has the manager addresses that accept connections from the named address.
    """
    if ADVERTISE in explicit or LISTEN in explicit:
        return {}
    # This option also sets the source of the packets, which providers drop on any other network.
    hosts = {split_host_port(address)[0] for address in reachable}
    is_routable = all(
        _overlay_address(node) in (_nearest_address(node, named), *hosts)
        for node in members
        if not nodes.is_down(node)
    )
    if is_routable and DATA_PATH not in explicit:
        return {ADVERTISE: named, DATA_PATH: named}
    return {ADVERTISE: named}


def describe_exposure(
    members: Sequence[api.Node], overlays: Sequence[api.Network]
) -> tuple[str, list[str]]:
    """Return a warning and its fixes if unencrypted traffic uses public addresses, or ""."""
    public = [node for node in members if _is_public(_overlay_address(node))]
    plain = [
        item.spec.annotations.name for item in overlays if not networks.is_encrypted(item.spec)
    ]
    if not (public and plain and len(members) > 1):
        return "", []
    addresses = ", ".join(f"{display_name(node)} ({_overlay_address(node)})" for node in public)
    warning = (
        f"traffic to {addresses} uses a public address, and these networks are not encrypted:"
        f" {', '.join(sorted(plain))}"
    )
    return warning, list(_suggest_fixes(public, members))


def _suggest_fixes(public: Sequence[api.Node], members: Sequence[api.Node]) -> Iterator[str]:
    """Suggest the private network only if another node already uses it."""
    private = next(filter(is_private, map(_overlay_address, members)), "")
    if not all(_nearest_address(node, private) for node in public):
        yield "use a private network, or create each network with `--opt encrypted`"
        return
    for node in public:
        is_advertised = nodes.is_manager(node) and not networks.data_path_address(node)
        option = f"--{ADVERTISE if is_advertised else DATA_PATH} {_nearest_address(node, private)}"
        yield f"on {display_name(node)}, run `swarmd stop && swarmd start {option}`"


def is_private(host: str) -> bool:
    return _block(host) is not None


def _is_public(host: str) -> bool:
    try:
        address = ip_address(host)
    except ValueError:
        return False
    return not (is_private(host) or address.is_loopback or address.is_link_local)


def _block(host: str) -> object:
    """Return the private block that contains an IP address, or None."""
    try:
        return next((block for block in _PRIVATE_BLOCKS if ip_address(host) in block), None)
    except ValueError:
        return None


def _nearest_address(node: api.Node, named: str) -> str:
    """Return the node's address in the same private block with the longest common prefix, or ""."""
    own = (_overlay_address(node), *networks.plugin_names(node, networks.HOST_ADDRESS))
    candidates = [host for host in own if is_private(host) and _block(host) == _block(named)]
    return min(candidates, key=lambda host: _distance(host, named), default="")


def _distance(host: str, other: str) -> int:
    return (int(ip_address(host)) ^ int(ip_address(other))).bit_length()


def _overlay_address(node: api.Node) -> str:
    """Return the address to which other nodes send overlay traffic."""
    observed = "" if is_loopback(node.status.addr) else node.status.addr
    advertised = split_host_port(node.manager_status.addr)[0]
    return networks.data_path_address(node) or observed or advertised

"""Where nodes are reached of which managers know no more than that they are on a manager's host.

A manager that listens on every address and has no default route knows none of its own. Its own node
calls it by loopback, which leads every other host to itself.
"""

from collections.abc import Callable, Iterable

from swarmd.api import addresses
from swarmd.api.protos.discovery_pb2 import FoundNode
from swarmd.rpc.sockets import join_host_port, source_host, split_host_port

_ANY_PORT = 1


def replace_loopback_hosts(nodes: Iterable[FoundNode], manager_at: Callable[[str], str]) -> None:
    """Set their hosts: `manager_at` has the HOST:PORT by which this node finds a manager, by id.

    Where that is loopback too, it is this host: others find it at the address from which it calls.
    """
    found = list(nodes)
    outside = next((one.host for one in found if not _is_here(one.host)), "")
    for one in found:
        if _is_here(one.host):
            host = split_host_port(manager_at(one.id))[0]
            if _is_here(host) and outside:
                host = source_host(join_host_port(outside, _ANY_PORT))
            one.host = host or one.host


def _is_here(host: str) -> bool:
    seen = addresses.parse(host)
    return not host or (seen is not None and seen.is_loopback)

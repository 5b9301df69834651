"""Find usable addresses for manager nodes that are only known by a loopback address.

A manager that listens on all addresses and has no default route cannot determine its own address.
Its agent connects over loopback, and other hosts cannot use that address.
"""

import copy
from collections.abc import Callable, Iterable

from swarmd.api.networking import addresses
from swarmd.api.protos.discovery_pb2 import FoundNode
from swarmd.rpc.sockets import join_host_port, source_host, split_host_port

_ANY_PORT = 1


def replace_loopback_hosts(
    nodes: Iterable[FoundNode], manager_address: Callable[[str], str]
) -> list[FoundNode]:
    """Replace loopback hosts with the address that this node uses to reach each manager.

    `manager_address` maps a node ID to HOST:PORT. If that is a loopback address too, the manager is
    on this host, and the source address for reaching another node is used.
    """
    records = [copy.copy(node) if _is_local(node.host) else node for node in nodes]
    remote_host = next((node.host for node in records if not _is_local(node.host)), "")
    for node in records:
        if _is_local(node.host):
            host = split_host_port(manager_address(node.id))[0]
            if _is_local(host) and remote_host:
                host = source_host(join_host_port(remote_host, _ANY_PORT))
            node.host = host or node.host
    return records


def _is_local(host: str) -> bool:
    address = addresses.parse(host)
    return not host or (address is not None and address.is_loopback)

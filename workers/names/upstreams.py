"""Choose the servers for a client's external queries.

Docker queries a container's `dns` servers from inside the container. The node queries them from
the host, so it has to apply the container's view of the network itself.
"""

import ipaddress

from swarmd.state.dns_clients import DOCKER_RESOLVER, DnsClient
from workers.names.snapshots import Snapshot


def choose_servers(client: DnsClient, source: str, snapshot: Snapshot) -> tuple[str, ...] | None:
    """Return the servers that the client may use, or None for those of the host."""
    listed = [
        server
        for server in client.servers
        if server != DOCKER_RESOLVER and server not in snapshot.network_by_address
    ]
    if not listed and not client.is_internal:
        return None
    return tuple(filter(None, (_translate(server, client, source, snapshot) for server in listed)))


def _translate(server: str, client: DnsClient, source: str, snapshot: Snapshot) -> str:
    """Return the server's address as seen from the host, or "" if the client cannot reach it."""
    try:
        address = ipaddress.ip_address(server)
    except ValueError:
        return ""
    if isinstance(address, ipaddress.IPv6Address):
        address = address.ipv4_mapped or address
    if address.is_loopback or address.is_unspecified:
        return source
    network = snapshot.find_network(str(address))
    # From an internal network, a forwarded query could carry data out of the cluster.
    is_reachable = network in client.networks if network else not client.is_internal
    return str(address) if is_reachable else ""

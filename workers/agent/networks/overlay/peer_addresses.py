"""Resolve the host names of other nodes, because VXLAN requires IP addresses."""

import asyncio
import socket
from collections.abc import Mapping
from ipaddress import IPv4Address
from typing import Final

from swarmd.api import addresses
from swarmd.api.protos.discovery_pb2 import FoundNode
from swarmd.clock import time_limit

_LOOKUP_TIMEOUT: Final = 2.0


async def resolve_peers(
    nodes: Mapping[str, FoundNode], cache: dict[str, str]
) -> dict[str, FoundNode]:
    """Return copies of the nodes with `host` resolved to IPv4, omitting nodes that have none.

    `cache` keeps the last result for each name, so that a DNS outage does not disconnect any peers.
    """
    resolved = {}
    for key, node in nodes.items():
        host = node.host
        if host and addresses.parse(host) is None:
            cache[host] = await _resolve(host) or cache.get(host, "")
            host = cache[host]
        if isinstance(addresses.parse(host), IPv4Address):
            resolved[key] = FoundNode()
            resolved[key].CopyFrom(node)
            resolved[key].host = host
    return resolved


async def _resolve(name: str) -> str:
    """Return the IPv4 address of a name, or "" if the lookup fails."""
    loop = asyncio.get_running_loop()
    try:
        async with time_limit(_LOOKUP_TIMEOUT):
            results = await loop.getaddrinfo(name, None, family=socket.AF_INET)
    except (OSError, TimeoutError, UnicodeError):
        return ""
    return str(results[0][4][0])

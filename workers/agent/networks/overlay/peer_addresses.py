"""Resolve the host names of other nodes, because VXLAN requires IP addresses."""

import asyncio
import socket
from collections.abc import Mapping
from typing import Final

from swarmd.api.protos.discovery_pb2 import FoundNode
from swarmd.common.concurrency import time_limit
from swarmd.rules.networking import addresses

_LOOKUP_TIMEOUT: Final = 2.0


async def resolve_peers(
    nodes: Mapping[str, FoundNode], cache: dict[str, str]
) -> dict[str, FoundNode]:
    """Return copies of the nodes with `host` resolved, omitting nodes that have no address.

    `cache` keeps the last result for each name, so that a DNS outage does not disconnect any peers.
    """
    resolved = {}
    for key, node in nodes.items():
        host = node.host
        if host and addresses.parse(host) is None:
            cache[host] = await _resolve(host) or cache.get(host, "")
            host = cache[host]
        if address := addresses.parse(host):
            resolved[key] = FoundNode()
            resolved[key].CopyFrom(node)
            resolved[key].host = str(address)
    return resolved


async def _resolve(name: str) -> str:
    """Return the address of a name, preferring IPv4, or "" if the lookup fails."""
    loop = asyncio.get_running_loop()
    try:
        async with time_limit(_LOOKUP_TIMEOUT):
            results = await loop.getaddrinfo(name, None)
    except (OSError, TimeoutError, UnicodeError):
        return ""
    return str(min(results, key=lambda result: result[0] != socket.AF_INET)[4][0])

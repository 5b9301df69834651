"""Where other nodes are reached: some are told of by name, and VXLAN needs addresses."""

import asyncio
import socket
from collections.abc import Mapping
from ipaddress import IPv4Address
from typing import Final

from swarmd.api import addresses
from swarmd.api.protos.discovery_pb2 import FoundNode
from swarmd.clock import time_limit

_SECONDS: Final = 2.0


async def resolve_peers(
    nodes: Mapping[str, FoundNode], known: dict[str, str]
) -> dict[str, FoundNode]:
    """The nodes that have an address of IPv4, each with that as its host.

    `known` remembers names: a name server that is away cuts nobody off.
    """
    found = {}
    for key, node in nodes.items():
        host = node.host
        if host and addresses.parse(host) is None:
            known[host] = await _looked_up(host) or known.get(host, "")
            host = known[host]
        if isinstance(addresses.parse(host), IPv4Address):
            found[key] = FoundNode()
            found[key].CopyFrom(node)
            found[key].host = host
    return found


async def _looked_up(name: str) -> str:
    """Its address, or nothing."""
    loop = asyncio.get_running_loop()
    try:
        async with time_limit(_SECONDS):
            answers = await loop.getaddrinfo(name, None, family=socket.AF_INET)
    except (OSError, TimeoutError, UnicodeError):
        return ""
    return str(answers[0][4][0])

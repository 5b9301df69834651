"""Keep open connections alive while another program runs `nft flush ruleset`.

Without a NAT chain, the kernel stops translating established connections, and answers their next
packet with a reset. A flush skips a table that a netlink socket owns, so the agent holds such a
table for as long as it runs. The other tables cannot have an owner, because they must outlive it.

Only the owner can write the table, so it is encoded here instead of by `nft`. The numbers are those
of linux/netfilter/nf_tables.h. Before Linux 5.12, the kernel refuses it, which has no other effect.
"""

import asyncio
import socket
import struct
from collections.abc import Collection, Iterator, Sequence
from typing import Final

from workers.agent.networks.ingress.ruleset import LOCAL_ZONE
from workers.agent.networks.overlay.desired import HostNetwork
from workers.common.nftables import netlink
from workers.common.nftables.netlink import Attributes, pack_attributes

_Rule = Sequence[tuple[str, Attributes]]
_TABLE: Final = "swarmd-keep"
_NEW_TABLE, _NEW_CHAIN, _NEW_RULE = 0, 3, 6
_OWNER: Final = 2
_PREROUTING, _INPUT = 0, 1
_NAT_RULE: Final[_Rule] = (  # ct state new, which keeps connection tracking enabled
    ("ct", {1: 1, 2: 0}),
    ("cmp", {1: 1, 2: 0, 3: {1: struct.pack("=I", 8)}}),
)
# Connections from containers are found only in their conntrack zone. The mesh's rule runs first.
_ZONE_RULE: Final[_Rule] = (
    ("meta", {1: 1, 2: 6}),  # iifname
    ("cmp", {1: 1, 2: 0, 3: {1: b"sw"}}),
    ("fib", {1: 1, 2: 3, 3: 2}),  # daddr type
    ("cmp", {1: 1, 2: 0, 3: {1: struct.pack("=I", 2)}}),  # local
    ("immediate", {1: 1, 2: {1: struct.pack("=H", LOCAL_ZONE)}}),
    ("ct", {4: 1, 2: 17, 3: b"\0"}),  # original zone set
)


class ConnectionKeeper:
    """The owner of the table, which the kernel deletes when the socket is closed."""

    def __init__(self) -> None:
        self._socket: socket.socket | None = None
        self._batch = b""

    async def apply(self, networks: Collection[HostNetwork]) -> None:
        """Hold the table if there is any network. Raises OSError."""
        has_mesh = any(network.is_ingress for network in networks)
        batch = netlink.pack_batch(_commands(has_mesh=has_mesh)) if networks else b""
        if batch != self._batch:
            await asyncio.to_thread(self._replace, batch)

    def _replace(self, batch: bytes) -> None:
        if self._socket is not None:
            self._socket.close()
        self._socket, self._batch = None, b""
        if batch:
            self._socket = socket.socket(socket.AF_NETLINK, socket.SOCK_RAW, netlink.NETFILTER)
            self._socket.send(batch)
            try:
                self._socket.recv(1, socket.MSG_DONTWAIT)  # an error, so the next call retries
            except BlockingIOError:
                self._batch = batch


def _commands(*, has_mesh: bool) -> Iterator[tuple[int, Attributes]]:
    chains = [("sw-nat", "nat", _INPUT, 0, _NAT_RULE)]
    if has_mesh:
        chains.append(("sw-zone", "filter", _PREROUTING, -299, _ZONE_RULE))
    yield _NEW_TABLE, {1: _TABLE, 2: _OWNER}
    for chain, kind, hook, priority, rule in chains:
        expressions = b"".join(pack_attributes({1: {1: name, 2: data}}) for name, data in rule)
        yield _NEW_CHAIN, {1: _TABLE, 3: chain, 4: {1: hook, 2: priority}, 7: kind}
        yield _NEW_RULE, {1: _TABLE, 2: chain, 4 | netlink.NESTED: expressions}

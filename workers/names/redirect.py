"""nftables rules that redirect DNS queries and dynamically assigned ports.

Queries to port 53 of the node's overlay addresses are redirected to the DNS server's port, so
another program can still bind port 53 on all addresses. While the server restarts, UDP queries are
dropped instead of refused, so clients retry.

Connections to the target port of a host process are redirected to the port that the node assigned
to it.

The table is restored if another program changes it. Like tasks, it remains when swarmd stops,
unless no service or task has a DNS name.
"""

import asyncio
from collections.abc import Collection
from typing import Final

from swarmd.common.clock import Clock
from swarmd.state.dns_clients import LOOPBACK
from swarmd.state.dynamic_ports import PortMappings
from workers.common.nftables.rules import ManagedTable, delete_table
from workers.common.nftables.tables import Chain, Elements, Table
from workers.common.reconcile import ReconcileLoop
from workers.names.shared_address import SHARED_ADDRESS, is_used_by_host
from workers.names.snapshots import Snapshot

_NAME: Final = "swarmd-names"


def build_table(addresses: Collection[str], port: int, dynamic_ports: PortMappings) -> Table:
    """Build the table for a server that listens on `port`."""
    match_port = "meta l4proto { tcp, udp } th dport"
    local = ", ".join([*sorted(addresses), str(LOOPBACK)])
    to_server = f"ip daddr {{ {local} }} {match_port} 53 dnat to :{port}"
    to_dynamic_port = "meta l4proto { tcp, udp } dnat to : ip daddr . th dport map @sw-chosen"
    chosen = {
        f"{address} . {target_port} : {chosen_port}"
        for (address, target_port), chosen_port in dynamic_ports.items()
    }
    chains = {
        "sw-from-tasks": Chain(
            (f'iifname "sw*" {to_server}', to_dynamic_port),
            "type nat hook prerouting priority -110;",
        ),
        "sw-from-host": Chain((to_server, to_dynamic_port), "type nat hook output priority -110;"),
        "sw-arriving": Chain(
            (
                f"udp dport {port} ct status dnat socket wildcard 1 accept",
                f"tcp dport {port} ct status dnat accept",
                f"{match_port} {port} drop",
            ),
            "type filter hook input priority 0;",
        ),
    }
    kind = "ipv4_addr . inet_service : inet_service"
    return Table(_NAME, {"sw-chosen": Elements(kind, chosen)}, chains)


class Redirect:
    """The control loop that maintains the redirect table."""

    def __init__(self, port: int, clock: Clock) -> None:
        self._port = port
        self._clock = clock
        self._table = ManagedTable(_NAME)
        self._desired: Table | None = None
        self._has_input = False
        self._loop = ReconcileLoop("install DNS redirect rules", self._reconcile, clock)

    def follow(self, snapshot: Snapshot) -> None:
        """Redirect the node's addresses and dynamic ports."""
        if not snapshot.node_id:
            return  # keep the rules of the previous server
        addresses, dynamic_ports = set(snapshot.network_by_address), snapshot.dynamic_ports()
        if addresses and not is_used_by_host():
            addresses.add(SHARED_ADDRESS)
        self._desired = build_table(addresses, self._port, dynamic_ports) if addresses else None
        self._has_input = True
        self._loop.wake()

    async def wait_applied(self) -> None:
        """Wait for the next attempt to install the rules, even if it fails."""
        await self._loop.sync()

    async def run(self) -> None:
        """Keep the table up to date until cancelled."""
        async with asyncio.TaskGroup() as group:
            group.create_task(self._table.watch(self._loop.wake, self._clock))
            await self._loop.run()

    async def _reconcile(self, _is_resync: bool) -> None:
        if self._has_input:
            await self._table.apply(self._desired)


async def remove_if_unused(snapshot: Snapshot) -> None:
    """Delete the table unless a service or task may remain."""
    if snapshot.is_known and not (snapshot.discovery.services or snapshot.discovery.tasks):
        await remove()


async def remove() -> None:
    """Delete the table."""
    await delete_table(_NAME)

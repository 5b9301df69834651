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

from swarmd.clock import Clock, wait_event
from swarmd.logs import fields, get_logger
from swarmd.state.dns_clients import LOOPBACK
from swarmd.state.dynamic_ports import PortMappings
from swarmd.system.commands import CommandError, run_async

log = get_logger(__name__)
TABLE: Final = "ip swarmd-names"
_CHECK_INTERVAL: Final = 5.0


def render_rules(addresses: Collection[str], port: int, dynamic_ports: PortMappings) -> str:
    """Return an nft script that replaces the table, or deletes it if there are no addresses."""
    delete = f"table {TABLE} {{}}\ndelete table {TABLE}\n"
    if not addresses:
        return delete
    local = ", ".join(sorted(addresses))
    match_port = "meta l4proto {tcp, udp} th dport"
    to_dynamic_port = "dnat to ip daddr . meta l4proto . th dport map @sw-chosen"
    return f"""{delete}table {TABLE} {{
  set sw-own {{ type ipv4_addr; flags interval; elements = {{ {local}, {LOOPBACK} }} }}
  map sw-chosen {{
    type ipv4_addr . inet_proto . inet_service : ipv4_addr . inet_service
    {_render_elements(dynamic_ports)}
  }}
  chain sw-from-tasks {{
    type nat hook prerouting priority -110;
    iifname "sw*" ip daddr @sw-own {match_port} 53 dnat to :{port}
    {to_dynamic_port}
  }}
  chain sw-from-host {{
    type nat hook output priority -110;
    ip daddr @sw-own {match_port} 53 dnat to :{port}
    {to_dynamic_port}
  }}
  chain sw-arriving {{
    type filter hook input priority 0;
    udp dport {port} ct status dnat socket wildcard 1 accept
    tcp dport {port} ct status dnat accept
    {match_port} {port} drop
  }}
}}
"""


def _render_elements(dynamic_ports: PortMappings) -> str:
    elements = [
        f"{address} . {protocol} . {target_port} : {address} . {port}"
        for (address, target_port), port in sorted(dynamic_ports.items())
        for protocol in ("tcp", "udp")
    ]
    return f"elements = {{ {', '.join(elements)} }}" if elements else ""


class Redirect:
    """The control loop that maintains the redirect table."""

    def __init__(self, port: int, clock: Clock) -> None:
        self._port = port
        self._clock = clock
        self._addresses: Collection[str] = frozenset()
        self._dynamic_ports: PortMappings = {}
        self._changed = asyncio.Event()
        self._installed = ""
        self._error = ""
        self.applied = asyncio.Event()
        """Set after the first attempt to install the rules, even if it failed."""

    def update(self, addresses: Collection[str], dynamic_ports: PortMappings) -> None:
        """Set the node's addresses and dynamic ports."""
        desired = frozenset(addresses), dynamic_ports
        if desired != (self._addresses, self._dynamic_ports):
            self._addresses, self._dynamic_ports = desired
            self._changed.set()

    async def run(self) -> None:
        """Keep the table up to date until cancelled."""
        while True:
            try:
                await self._apply()
            except CommandError as error:
                if str(error) != self._error:
                    details = fields(reason=error, retry_seconds=_CHECK_INTERVAL)
                    log.warning("failed to install DNS redirect rules", extra=details)
                self._error = str(error)
            else:
                if self._error:
                    log.info("installed DNS redirect rules")
                self._error = ""
            self.applied.set()
            await self._wait()

    async def _wait(self) -> None:
        """Return when the rules must be installed again."""
        while True:
            await wait_event(self._changed, self._clock, _CHECK_INTERVAL)
            if self._changed.is_set() or self._error:
                return
            if self._addresses and await self._list_table() != self._installed:
                log.warning("DNS redirect rules are missing or were modified; restoring them")
                return

    async def _apply(self) -> None:
        self._changed.clear()
        has_table = bool(self._addresses)
        await _nft("-f", "-", stdin=render_rules(self._addresses, self._port, self._dynamic_ports))
        self._installed = await _nft("list", "table", *TABLE.split()) if has_table else ""

    async def _list_table(self) -> str:
        try:
            return await _nft("list", "table", *TABLE.split())
        except CommandError:
            return ""


async def remove() -> None:
    """Delete the table. Raises CommandError."""
    await _nft("-f", "-", stdin=render_rules((), 0, {}))


async def _nft(*arguments: str, stdin: str = "") -> str:
    return (await run_async("nft", *arguments, stdin=stdin)).stdout

"""What is asked at one port and answered at another, in the kernel: this node's names and tasks.

- Questions to port 53 of the node's own network addresses are led to the server's port. So port 53
  is free for a program of this host that serves DNS itself, on every address. While no server is
  there, questions wait for the next one as lost packets do, instead of being refused.
- A host process whose node chose its port is asked at its own address, at its service's port.

One table of nftables is ours. It is put back when somebody flushed it, which is said in the log; it
stays when swarmd stops, as tasks do, and goes with the last service that has a name.
"""

import asyncio
from collections.abc import Collection
from typing import Final

from swarmd.clock import Clock, time_limit, wait_event
from swarmd.errors import SwarmError
from swarmd.logs import fields, get_logger
from swarmd.state.dns_clients import LOOPBACK
from swarmd.state.dynamic_ports import PortMappings

log = get_logger(__name__)
TABLE: Final = "ip swarmd-names"
_LOOK_SECONDS: Final = 5.0
_NFT_SECONDS: Final = 20.0


class CommandError(SwarmError):
    """nft did not do it."""


def render_rules(addresses: Collection[str], port: int, chosen: PortMappings) -> str:
    """The whole table, in place of the one that is there (pure)."""
    gone = f"table {TABLE} {{}}\ndelete table {TABLE}\n"
    if not addresses:
        return gone
    own = ", ".join(sorted(addresses))
    asked = "meta l4proto {tcp, udp} th dport"
    to_chosen = "dnat to ip daddr . meta l4proto . th dport map @chosen"
    return f"""{gone}table {TABLE} {{
  set own {{ type ipv4_addr; flags interval; elements = {{ {own}, {LOOPBACK} }} }}
  map chosen {{
    type ipv4_addr . inet_proto . inet_service : ipv4_addr . inet_service
    {_elements(chosen)}
  }}
  chain from-tasks {{
    type nat hook prerouting priority -110;
    iifname "sw*" ip daddr @own {asked} 53 dnat to :{port}
    {to_chosen}
  }}
  chain from-host {{
    type nat hook output priority -110;
    ip daddr @own {asked} 53 dnat to :{port}
    {to_chosen}
  }}
  chain arriving {{
    type filter hook input priority 0;
    udp dport {port} ct status dnat socket wildcard 1 accept
    tcp dport {port} ct status dnat accept
    {asked} {port} drop
  }}
}}
"""


def _elements(chosen: PortMappings) -> str:
    found = [
        f"{address} . {protocol} . {asked} : {address} . {port}"
        for (address, asked), port in sorted(chosen.items())
        for protocol in ("tcp", "udp")
    ]
    return f"elements = {{ {', '.join(found)} }}" if found else ""


class Redirect:
    """The table as it is to be, and as it is."""

    def __init__(self, port: int, clock: Clock) -> None:
        self._port = port
        self._clock = clock
        self._addresses: Collection[str] = frozenset()
        self._chosen: PortMappings = {}
        self._changed = asyncio.Event()
        self._shown = ""
        self._error = ""
        self.applied = asyncio.Event()
        """It was done, or tried, once."""

    def update(self, addresses: Collection[str], chosen: PortMappings) -> None:
        """These are this node's own addresses now, and the ports that it chose."""
        wanted = frozenset(addresses), chosen
        if wanted != (self._addresses, self._chosen):
            self._addresses, self._chosen = wanted
            self._changed.set()

    async def run(self) -> None:
        """Keep the table so, until cancelled."""
        while True:
            try:
                await self._apply()
            except CommandError as error:
                if str(error) != self._error:
                    about = fields(reason=error, retry_seconds=_LOOK_SECONDS)
                    log.warning("failed to install DNS redirect rules", extra=about)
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
            await wait_event(self._changed, self._clock, _LOOK_SECONDS)
            if self._changed.is_set() or self._error:
                return
            if self._addresses and await self._show() != self._shown:
                log.warning("DNS redirect rules are missing or were modified; restoring them")
                return

    async def _apply(self) -> None:
        self._changed.clear()
        has_table = bool(self._addresses)
        await nft("-f", "-", text=render_rules(self._addresses, self._port, self._chosen))
        self._shown = await nft("list", "table", *TABLE.split()) if has_table else ""

    async def _show(self) -> str:
        try:
            return await nft("list", "table", *TABLE.split())
        except CommandError:
            return ""


async def remove() -> None:
    """Leave no trace; raises RedirectError."""
    await nft("-f", "-", text=render_rules((), 0, {}))


async def nft(*arguments: str, text: str = "") -> str:
    """What it says; raises RedirectError with its complaint."""
    try:
        process = await asyncio.create_subprocess_exec(
            "nft",
            *arguments,
            stdin=asyncio.subprocess.PIPE,
            stdout=asyncio.subprocess.PIPE,
            stderr=asyncio.subprocess.PIPE,
        )
    except OSError as error:
        raise CommandError(f"nft: {error.strerror}") from error
    try:
        async with time_limit(_NFT_SECONDS):
            out, complaint = await process.communicate(text.encode())
    except TimeoutError as error:
        raise CommandError(f"nft: timed out after {_NFT_SECONDS:g} s") from error
    finally:
        if process.returncode is None:
            process.kill()
            await process.wait()
    if process.returncode:
        lines = complaint.decode(errors="replace").strip().splitlines() or ["it failed"]
        raise CommandError(f"nft: {lines[0]}")
    return out.decode()

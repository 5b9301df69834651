"""Inspect and change the host's network devices with `ip` and `bridge`."""

import asyncio
import contextlib
import os
import shutil
import socket
from collections.abc import Iterable, Sequence
from ipaddress import IPv4Network
from typing import Final

from swarmd.system.commands import CommandError, parse_json, run
from swarmd.system.network.host_network import read_name_servers, read_routes
from workers.agent.networks import routing_rules
from workers.agent.networks.overlay import arp
from workers.agent.networks.overlay.observed import HostState, parse_host_state
from workers.agent.networks.routing_rules import Group

_TOOLS: Final = ("ip", "bridge", "nft", "unshare")
_LOCK: Final = "\0swarmd-networks"
"""An abstract socket name, which only one process per network namespace can bind."""
_PROBE_COMMANDS: Final = "link add vx0 type vxlan id 1 dstport 4789\nlink add sw0 type bridge\n"


class Kernel:
    """Asynchronous access to the host's devices. Commands run in a thread."""

    _lock: socket.socket | None = None

    def lock(self) -> str:
        """Lock the host's overlay devices, and return an error message or "".

        Two nodes on one host would use the same device names, so only one may manage them.
        """
        lock = socket.socket(socket.AF_UNIX, socket.SOCK_STREAM)
        try:
            lock.bind(_LOCK)
        except OSError:
            lock.close()
            return "another swarmd node on this host manages overlay networks"
        self._lock = lock
        return ""

    def unlock(self) -> None:
        if self._lock is not None:
            self._lock.close()

    def announce(self, bridge: str, mac: str, address: str) -> None:
        """Send a gratuitous ARP request for an address. Raises OSError."""
        arp.announce(bridge, mac, [address])

    async def announce_all(self, bridge: str, mac: str, addresses: Sequence[str]) -> None:
        await asyncio.to_thread(arp.announce, bridge, mac, addresses)

    async def check_support(self) -> str:
        """Return the reason why the host cannot use overlay networks, or "" if it can."""
        return await asyncio.to_thread(_check_support)

    async def inspect(self) -> HostState:
        """Read all devices, routes and forwarding entries. Raises CommandError."""
        return await asyncio.to_thread(_inspect)

    async def change_links(self, lines: Sequence[str]) -> None:
        """Run `ip` commands in order. Raises CommandError at the first failure."""
        if lines:
            await asyncio.to_thread(run, "ip", "-batch", "-", stdin="\n".join(lines))

    async def change_peers(self, lines: Sequence[str]) -> None:
        """Run `bridge` commands in order. Raises CommandError at the first failure."""
        if lines:
            await asyncio.to_thread(run, "bridge", "-batch", "-", stdin="\n".join(lines))

    async def prefer_subnets(self, subnets: Iterable[IPv4Network]) -> None:
        """Route exactly these subnets ahead of other programs' rules. Raises CommandError."""
        await routing_rules.install(Group.SUBNETS, routing_rules.for_subnets(subnets))

    async def delete_stale(self, lines: Sequence[str]) -> None:
        """Run `bridge` deletions, ignoring errors because the entries may already have expired."""
        if lines:
            with contextlib.suppress(CommandError):
                await asyncio.to_thread(
                    run, "bridge", "-force", "-batch", "-", stdin="\n".join(lines)
                )


def _check_support() -> str:
    """Test for support by creating devices in a temporary network namespace."""
    if os.getuid() != 0:
        return "swarmd is not running as root"
    if missing := [tool for tool in _TOOLS if shutil.which(tool) is None]:
        return f"not installed: {', '.join(missing)} (packages iproute2, nftables and util-linux)"
    try:
        run("unshare", "--net", "ip", "-batch", "-", stdin=_PROBE_COMMANDS)
    except CommandError as error:
        return str(error)
    return ""


def _inspect() -> HostState:
    links = run("ip", "-details", "-json", "address", "show")
    fdb = run("bridge", "-json", "fdb", "show")
    return parse_host_state(parse_json(links), parse_json(fdb), read_routes(), read_name_servers())

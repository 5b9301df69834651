"""The host's devices: looked at and changed by `ip` and `bridge`."""

import asyncio
import contextlib
import json
import os
import shutil
import subprocess
from collections.abc import Sequence
from pathlib import Path
from typing import Any, Final

from swarmd.errors import SwarmError
from workers.agent.networks.overlay.observed import HostState, parse_host_state

_SECONDS: Final = 20.0
_TOOLS: Final = ("ip", "bridge", "unshare")
_FORWARDING: Final = Path("/proc/sys/net/ipv4/ip_forward")
_TRIED: Final = "link add vx0 type vxlan id 1 dstport 4789\nlink add sw0 type bridge\n"


class CommandError(SwarmError):
    """A command did not work; it says which, and what it answered."""


class Kernel:
    """Each call runs in a thread: a command takes a few milliseconds."""

    async def check_support(self) -> str:
        """Why this host cannot carry networks; empty where it can."""
        return await asyncio.to_thread(_why_not)

    async def inspect(self) -> HostState:
        """All that is there; raises KernelError."""
        return await asyncio.to_thread(_look)

    async def change_links(self, lines: Sequence[str]) -> None:
        """Run them in order, up to one that fails: then raises KernelError."""
        if lines:
            await asyncio.to_thread(run, ["ip", "-batch", "-"], "\n".join(lines))

    async def change_peers(self, lines: Sequence[str]) -> None:
        """The same, for `bridge`."""
        if lines:
            await asyncio.to_thread(run, ["bridge", "-batch", "-"], "\n".join(lines))

    async def delete_stale(self, lines: Sequence[str]) -> None:
        """Run all of them, for `bridge`: what one is to remove may have gone by itself."""
        if lines:
            with contextlib.suppress(CommandError):
                await asyncio.to_thread(run, ["bridge", "-force", "-batch", "-"], "\n".join(lines))

    async def enable_forwarding(self) -> bool:
        """Have packets pass between this host's devices; whether that was a change."""
        if _FORWARDING.read_text().strip() != "0":
            return False
        _FORWARDING.write_text("1")
        return True


def remove_unmarked(bridge: str) -> None:
    """Remove that bridge, unless it is not there or some node's mark is on it.

    Raises KernelError. Blocks.
    """
    for link in _parsed(run(["ip", "-json", "link", "show", "type", "bridge"])):
        if link.get("ifname") == bridge and not link.get("ifalias"):
            run(["ip", "link", "del", "dev", bridge])


def _why_not() -> str:
    """Tried in a network namespace that is gone with the command."""
    if os.getuid() != 0:
        return "it does not run as root"
    if missing := [one for one in _TOOLS if shutil.which(one) is None]:
        return f"not installed: {', '.join(missing)} (packages iproute2 and util-linux)"
    try:
        run(["unshare", "--net", "ip", "-batch", "-"], _TRIED)
    except CommandError as error:
        return str(error)
    return ""


def _look() -> HostState:
    links = run(["ip", "-details", "-json", "address", "show"])
    table = run(["bridge", "-json", "fdb", "show"])
    return parse_host_state(_parsed(links), _parsed(table))


def _parsed(text: str) -> list[dict[str, Any]]:
    try:
        found = json.loads(text or "[]")
    except ValueError as error:
        raise CommandError(f"ip and bridge answer in no JSON: {error}") from error
    return found if isinstance(found, list) else []


def run(command: Sequence[str], given: str = "") -> str:
    """What it says; raises KernelError with its complaint. Blocks."""
    try:
        done = subprocess.run(  # noqa: S603  our own words
            command, input=given, capture_output=True, text=True, timeout=_SECONDS, check=False
        )
    except (OSError, subprocess.TimeoutExpired) as error:
        raise CommandError(f"{command[0]}: {error}") from error
    if done.returncode:
        raise CommandError(f"{_failed(command, given, done.stderr)}")
    return done.stdout


def _failed(command: Sequence[str], given: str, said: str) -> str:
    """The line of a batch that failed, and what was said of it."""
    *words, last = said.strip().splitlines() or [""]
    number = last.rpartition(":")[2]
    lines = given.splitlines()
    if lines and number.isdecimal() and 0 < int(number) <= len(lines):
        return f"{command[0]} {lines[int(number) - 1]}: {' '.join(words)}"
    return f"{' '.join(command)}: {' '.join((*words, last))}"

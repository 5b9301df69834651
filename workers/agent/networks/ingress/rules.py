"""The table in the kernel: changed as wanted, and put back where somebody else took it away.

The kernel tells of each change of nftables and who made it. Firewall tools often begin with
`flush ruleset`, which takes everybody's.
"""

import asyncio
import errno
import socket
from collections.abc import Iterator
from pathlib import Path
from typing import Final

from swarmd.clock import wait_readable
from workers.agent.networks.ingress import tables
from workers.agent.networks.ingress.netlink import (
    FAMILY_LENGTH,
    NETFILTER,
    parse_attributes,
    parse_messages,
)
from workers.agent.networks.ingress.programs import CommandError, run_known
from workers.agent.networks.ingress.tables import Table

_GROUP: Final = 1 << 6  # NFNLGRP_NFTABLES
_NFTABLES: Final = 10
_GENERATION: Final = 15  # comes after all that one transaction changed
_NAME, _PID, _PROGRAM = 1, 2, 3
_BUFFER: Final = 1 << 18
_SEES_ALL_PROCESSES: Final = "4026531836" in str(Path("/proc/self/ns/pid").readlink())


class ManagedTable:
    """One table of ours. `lost` says who changed it since it was last set."""

    def __init__(self, name: str) -> None:
        self._name = name
        self._there: Table | None = None
        self._changes = _listening()
        self._touched = False
        self._writing = asyncio.Lock()  # until nft has ended, its changes look like a stranger's
        self.modified_by = ""

    async def apply(self, wanted: Table) -> bool:
        """Make it so, in one step; whether anything had to change. Raises ProgramError."""
        self.read_events()
        there = None if self.modified_by else self._there
        text = tables.render_replace(wanted) if there is None else tables.render_diff(there, wanted)
        if text:
            self._there, self.modified_by = None, ""
            try:
                await self._run(text)
            except CommandError:
                if there is None:
                    raise
                await self._run(tables.render_replace(wanted))  # it was not as we knew it
            self._there = wanted
        return bool(text)

    async def remove(self) -> None:
        await self._run(tables.render_delete(self._name))
        self._there, self.modified_by = None, ""

    async def wait_modified(self) -> None:
        """Return once somebody else changed the table."""
        while not self.modified_by:
            await wait_readable(self._changes.fileno())
            async with self._writing:
                self.read_events()

    def close(self) -> None:
        self._changes.close()

    def read_events(self, own: int = 0) -> None:
        """Read what was told; `own` is the process that changed it for us."""
        try:
            for program in self._strangers(own):
                self.modified_by = program
        except OSError as error:
            if error.errno != errno.ENOBUFS:
                raise
            self.read_events(own)  # what did fit is still to be read
            self._touched = False
            if not own:
                self.modified_by = "a program with more changes than could be told"

    async def _run(self, text: str) -> None:
        async with self._writing:
            self.read_events()
            self.read_events(await run_known("nft", "-f", "-", text=text))

    def _strangers(self, own: int) -> Iterator[str]:
        """Who changed our table, of all transactions that we were told of."""
        try:
            while True:
                for kind, payload in parse_messages(self._changes.recv(_BUFFER)):
                    found = parse_attributes(payload[FAMILY_LENGTH:])
                    if kind >> 8 != _NFTABLES:
                        continue
                    if kind & 0xFF != _GENERATION:
                        self._touched |= found.get(_NAME, b"").rstrip(b"\0") == self._name.encode()
                        continue
                    pid = int.from_bytes(found.get(_PID, b""))
                    touched, self._touched = self._touched, False
                    program = found.get(_PROGRAM, b"").rstrip(b"\0").decode(errors="replace")
                    if touched and not _is_own(pid, program, own):
                        yield f"{program} (process {pid})"
        except BlockingIOError:
            return


def _is_own(pid: int, program: str, own: int) -> bool:
    """In a container the kernel knows our processes by other ids than we do."""
    return bool(own) and (pid == own or (program == "nft" and not _SEES_ALL_PROCESSES))


def _listening() -> socket.socket:
    link = socket.socket(socket.AF_NETLINK, socket.SOCK_RAW, NETFILTER)
    link.bind((0, _GROUP))
    link.setblocking(False)
    return link

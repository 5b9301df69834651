"""Maintain an nftables table and detect changes that other programs make to it.

Firewall tools often start with `flush ruleset`, which deletes every table. The kernel reports each
change, and the process that made it, over netlink.
"""

import asyncio
import errno
import socket
from collections.abc import Iterator
from pathlib import Path
from typing import Final

from swarmd.clock import wait_readable
from swarmd.system.commands import CommandError, run_async
from workers.agent.networks.ingress import tables
from workers.agent.networks.ingress.netlink import (
    FAMILY_LENGTH,
    NETFILTER,
    parse_attributes,
    parse_messages,
)
from workers.agent.networks.ingress.tables import Table

_GROUP: Final = 1 << 6  # NFNLGRP_NFTABLES
_NFTABLES: Final = 10
_GENERATION: Final = 15  # NFT_MSG_NEWGEN, the last event of a transaction
_NAME, _PID, _PROGRAM = 1, 2, 3
_BUFFER_BYTES: Final = 1 << 18
# Unlike readlink, resolve works without /proc, as when the installer imports this in a chroot.
_IN_HOST_PID_NAMESPACE: Final = "4026531836" in str(Path("/proc/self/ns/pid").resolve())


class ManagedTable:
    """A table that swarmd owns. `modified_by` names any program that changed it since `apply`."""

    def __init__(self, name: str, family: str = "ip") -> None:
        self._name = name
        self._family = family
        self._installed: Table | None = None
        self._events = _subscribe()
        self._touched = False
        self._write_lock = asyncio.Lock()  # events cannot be attributed until nft has exited
        self.modified_by = ""

    async def apply(self, desired: Table) -> bool:
        """Update the table atomically, and return whether it changed. Raises CommandError."""
        self.read_events()
        installed = None if self.modified_by else self._installed
        script = (
            tables.render_replace(desired)
            if installed is None
            else tables.render_diff(installed, desired)
        )
        if script:
            self._installed, self.modified_by = None, ""
            try:
                await self._run_nft(script)
            except CommandError:
                if installed is None:
                    raise
                await self._run_nft(tables.render_replace(desired))  # the diff did not apply
            self._installed = desired
        return bool(script)

    async def replace(self, script: str) -> None:
        """Run a script that replaces the whole table. Raises CommandError."""
        self.read_events()
        await self._run_nft(script)
        self._installed, self.modified_by = None, ""

    async def remove(self) -> None:
        await self._run_nft(tables.render_delete(self._name, self._family))
        self._installed, self.modified_by = None, ""

    async def wait_modified(self) -> None:
        """Wait until another program changes the table."""
        while not self.modified_by:
            await wait_readable(self._events.fileno())
            async with self._write_lock:
                self.read_events()

    def close(self) -> None:
        self._events.close()

    def read_events(self, own_pid: int = 0) -> None:
        """Process pending events, ignoring those caused by the nft process `own_pid`."""
        try:
            for program in self._external_writers(own_pid):
                self.modified_by = program
        except OSError as error:
            if error.errno != errno.ENOBUFS:
                raise
            self.read_events(own_pid)  # events that fit in the buffer are still pending
            self._touched = False
            if not own_pid:
                self.modified_by = "unknown (netlink buffer overflow)"

    async def _run_nft(self, script: str) -> None:
        async with self._write_lock:
            self.read_events()
            self.read_events((await run_async("nft", "-f", "-", stdin=script)).pid)

    def _external_writers(self, own_pid: int) -> Iterator[str]:
        """Yield each other program that changed the table, according to the pending events."""
        try:
            while True:
                for kind, payload in parse_messages(self._events.recv(_BUFFER_BYTES)):
                    attributes = parse_attributes(payload[FAMILY_LENGTH:])
                    if kind >> 8 != _NFTABLES:
                        continue
                    if kind & 0xFF != _GENERATION:
                        self._touched |= (
                            attributes.get(_NAME, b"").rstrip(b"\0") == self._name.encode()
                        )
                        continue
                    pid = int.from_bytes(attributes.get(_PID, b""))
                    touched, self._touched = self._touched, False
                    program = attributes.get(_PROGRAM, b"").rstrip(b"\0").decode(errors="replace")
                    if touched and not _is_own(pid, program, own_pid):
                        yield f"{program} (process {pid})"
        except BlockingIOError:
            return


def _is_own(pid: int, program: str, own_pid: int) -> bool:
    """Return whether swarmd made a change. PIDs differ in a container, so any nft counts there."""
    return bool(own_pid) and (pid == own_pid or (program == "nft" and not _IN_HOST_PID_NAMESPACE))


def _subscribe() -> socket.socket:
    link = socket.socket(socket.AF_NETLINK, socket.SOCK_RAW, NETFILTER)
    link.bind((0, _GROUP))
    link.setblocking(False)
    return link

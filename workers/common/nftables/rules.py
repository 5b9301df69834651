"""Maintain an nftables table and detect changes that other programs make to it.

Firewall tools often start with `flush ruleset`, which deletes every table. The kernel reports each
change, and the process that made it, over netlink.
"""

import asyncio
import contextlib
import errno
import socket
from collections.abc import Callable
from typing import Final, NoReturn

from swarmd.common.clock import Clock
from swarmd.common.concurrency import wait_readable
from swarmd.common.logs import fields, get_logger
from swarmd.system.commands import CommandError, run_async
from workers.common.nftables import tables
from workers.common.nftables.netlink import (
    FAMILY_LENGTH,
    NETFILTER,
    NFTABLES,
    parse_attributes,
    parse_messages,
)
from workers.common.nftables.tables import Table

log = get_logger(__name__)
_GROUP: Final = 1 << 6  # NFNLGRP_NFTABLES
_GENERATION: Final = 15  # NFT_MSG_NEWGEN, the last event of a transaction
_NAME, _PID, _PROGRAM = 1, 2, 3
_FAMILIES: Final = {"inet": 1, "ip": 2, "bridge": 7, "ip6": 10}
_BUFFER_BYTES: Final = 1 << 18
_SO_RCVBUFFORCE: Final = 33
_QUEUE_BYTES: Final = 8 << 20  # so that loading one large table does not invalidate the others
_RESTORE_INTERVAL: Final = 0.05  # in case the other program keeps reverting


class TableEvents:
    """The transactions that change one table."""

    def __init__(self, name: str, family: str) -> None:
        self._table = _FAMILIES[family], name.encode()
        self._socket: socket.socket | None = None
        self._is_subscribed = asyncio.Event()
        self._is_touched = False

    def subscribe(self) -> None:
        """Start to receive events, which requires root. Raises OSError."""
        if self._socket is not None:
            return
        with contextlib.ExitStack() as on_failure:
            link = socket.socket(
                socket.AF_NETLINK, socket.SOCK_RAW | socket.SOCK_NONBLOCK, NETFILTER
            )
            on_failure.enter_context(link).bind((0, _GROUP))
            on_failure.pop_all()
        with contextlib.suppress(PermissionError):  # in a user namespace
            link.setsockopt(socket.SOL_SOCKET, _SO_RCVBUFFORCE, _QUEUE_BYTES)
        self._socket = link
        self._is_subscribed.set()

    def close(self) -> None:
        if self._socket is not None:
            self._socket.close()
        self._socket = None
        self._is_subscribed.clear()

    async def wait(self) -> None:
        """Wait until there may be an event."""
        await self._is_subscribed.wait()
        assert self._socket is not None
        await wait_readable(self._socket.fileno())

    def read(self) -> list[str]:
        """Return the program of each transaction since the last call."""
        writers, has_overflowed = [], False
        while self._socket is not None:
            try:
                writers += self._parse(self._socket.recv(_BUFFER_BYTES))
            except BlockingIOError:
                break
            except OSError as error:
                if error.errno != errno.ENOBUFS:
                    raise
                has_overflowed = True
        if has_overflowed:
            self._is_touched = False
            writers.append("unknown (netlink buffer overflow)")
        return writers

    def _parse(self, data: bytes) -> list[str]:
        writers = []
        for kind, payload in parse_messages(data):
            if kind >> 8 != NFTABLES:
                continue
            if kind & 0xFF != _GENERATION:
                self._is_touched = self._is_touched or self._names_table(payload)
            elif self._is_touched:
                self._is_touched = False
                attributes = parse_attributes(payload[FAMILY_LENGTH:])
                program = attributes.get(_PROGRAM, b"").rstrip(b"\0").decode(errors="replace")
                writers.append(f"{program} (process {int.from_bytes(attributes.get(_PID, b''))})")
        return writers

    def _names_table(self, payload: bytes) -> bool:
        family, name = self._table
        if payload[0] != family or name not in payload:  # Every table receives each rule's event.
            return False
        return parse_attributes(payload[FAMILY_LENGTH:]).get(_NAME, b"").rstrip(b"\0") == name


class ManagedTable:
    """A table that swarmd owns. Methods raise CommandError or OSError."""

    def __init__(self, name: str, family: str = "ip") -> None:
        self._name = name
        self._family = family
        self._events = TableEvents(name, family)
        self._installed: Table | None = None
        self._is_known = False  # whether the kernel has exactly `_installed`
        self._write_lock = asyncio.Lock()  # events cannot be attributed until nft has exited
        self._on_modified: Callable[[], None] = lambda: None

    async def apply(self, desired: Table | None) -> None:
        """Update the table atomically, or delete it if `desired` is None."""
        async with self._write_lock:
            self._events.subscribe()
            self._invalidate(self._events.read())
            if self._is_known and desired == self._installed:
                return
            installed, self._is_known = self._installed if self._is_known else None, False
            await self._write(installed, desired)
            self._installed, self._is_known = desired, True
            # One transaction is this one. Its PID cannot be compared inside a PID namespace.
            self._invalidate(self._events.read()[1:])

    async def watch(self, on_modified: Callable[[], None], clock: Clock) -> NoReturn:
        """Call `on_modified` whenever another program changes the table, until cancelled."""
        self._on_modified = on_modified
        try:
            while True:
                await self._events.wait()
                async with self._write_lock:
                    self._invalidate(self._events.read())
                await clock.sleep(_RESTORE_INTERVAL)
        finally:
            self._events.close()
            self._is_known = False

    async def _write(self, installed: Table | None, desired: Table | None) -> None:
        if desired is None:
            await _run_nft(tables.render_delete(self._name, self._family))
            return
        if installed is not None:
            with contextlib.suppress(CommandError):  # the table may have just been deleted
                await _run_nft(tables.render_diff(installed, desired))
                return
        await _run_nft(tables.render_replace(desired))

    def _invalidate(self, writers: list[str]) -> None:
        if writers and self._is_known:
            log.warning(
                "nftables rules were modified by another program; restoring them",
                extra=fields(table=f"{self._family} {self._name}", by=writers[-1]),
            )
            self._is_known = False
            self._on_modified()


async def delete_table(name: str, family: str = "ip") -> None:
    """Delete a table. If nft or the family is missing, so is the table."""
    with contextlib.suppress(CommandError):
        await _run_nft(tables.render_delete(name, family))


async def _run_nft(script: str) -> None:
    await run_async("nft", "-f", "-", stdin=script)

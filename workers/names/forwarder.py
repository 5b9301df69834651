"""Forward queries for external names to the host's DNS servers, or to those of a task.

Servers are tried in the order of their list. If one is slow, the next is queried in parallel; if
it is known to be unresponsive, the next is queried immediately. Responses are relayed unchanged.

Identical queries share one lookup, so a server that forwards back to swarmd cannot multiply them.
A background probe detects such a loop, and the server is then skipped for a minute.
"""

import asyncio
import contextlib
import ipaddress
import struct
from collections.abc import Callable, Collection, Mapping, Sequence
from pathlib import Path
from random import Random
from typing import Final

from swarmd.common.clock import Clock
from swarmd.common.concurrency import OwnedTasks, time_limit, wait_any
from swarmd.common.logs import fields, get_logger
from swarmd.state.dns_clients import LOOPBACK
from workers.common.budgets import Budget, Limit, OverBudgetError
from workers.names.answers import ZONE
from workers.names.exchange import has_question, query_tcp, query_udp
from workers.names.messages import Code, Query, Type, write_error, write_name

log = get_logger(__name__)
RESOLV_CONF: Final = Path("/etc/resolv.conf")
_PORT: Final = 53
FORWARDED_QUERIES: Final = Limit("forwarded DNS queries", per_client=1000, total=2500)
_LOOKUP_SECONDS: Final = 6.0
_NEXT_SERVER_SECONDS: Final = 0.25
_UNRESPONSIVE_SECONDS: Final = 1.0
_GRACE_SECONDS: Final = 0.1
_WARNING_INTERVAL_SECONDS: Final = 60.0
_RELOAD_INTERVAL: Final = 1.0
_LOOP_SKIP_SECONDS: Final = 60.0
_HEADER_LENGTH: Final = 12
_QUERY_ID: Final = struct.Struct("!H")
_INCONCLUSIVE_CODES: Final = (Code.SERVFAIL, Code.NOTIMP, Code.REFUSED)
_PROBE_PREFIX: Final = "loop-"


class Forwarder:
    """A forwarder to the servers in resolv.conf, which is reloaded when it changes."""

    def __init__(
        self,
        clock: Clock,
        rng: Random,
        local_addresses: Callable[[], Collection[str]],
        *,
        file: Path = RESOLV_CONF,
        port: int = _PORT,
    ) -> None:
        """Create a forwarder. `local_addresses` returns the addresses of swarmd's own server."""
        self._clock = clock
        self._rng = rng
        self._local_addresses = local_addresses
        self._file = file
        self._port = port
        self._servers: Sequence[str] = ()
        self._version: object = None
        self._next_reload = 0.0
        self._in_flight: dict[object, asyncio.Task[bytes]] = {}
        self._probes: dict[str, str] = {}
        self._skip_until: dict[str, float] = {}
        self._budget = Budget(FORWARDED_QUERIES)
        self._next_warning = 0.0
        self._unresponsive: set[str] = set()
        self._monitors: dict[str, asyncio.Task[None]] = {}
        self._tasks = OwnedTasks()

    async def close(self) -> None:
        """Cancel the lookups that have outlived their clients."""
        await self._tasks.close()

    async def forward(
        self,
        query: Query,
        packet: bytes,
        client: str,
        servers: tuple[str, ...] | None,
        *,
        tcp: bool,
    ) -> bytes:
        """Return the upstream response, SERVFAIL, or REFUSED if the client is over its budget.

        If `servers` is None, use those of the host.
        """
        try:
            self._budget.acquire(client)
        except OverBudgetError as error:
            if (now := self._clock.monotonic()) >= self._next_warning:
                self._next_warning = now + _WARNING_INTERVAL_SECONDS
                log.warning("refusing DNS queries", extra=fields(client=client, reason=error))
            return write_error(query, Code.REFUSED)
        key = (query.key, tcp, servers)
        task = self._in_flight.get(key)
        if task is None:
            task = self._tasks.start(self._look_up(packet, servers, tcp=tcp))
            self._in_flight[key] = task
            task.add_done_callback(lambda _: self._in_flight.pop(key))
        # The lookup outlives a client that disconnects, and so does the charge.
        task.add_done_callback(lambda _: self._budget.release(client))
        response = await asyncio.shield(task)
        if not response:
            return write_error(query, Code.SERVFAIL)
        question = query.question if has_question(response) else b""
        header = _QUERY_ID.pack(query.id) + response[2:_HEADER_LENGTH]
        return header + question + response[_HEADER_LENGTH + len(question) :]

    def detect_loop(self, name: str, servers: Sequence[str] | None) -> bool:
        """Return whether `name` is a probe that has looped. If so, skip the probed server.

        A DNS service may forward to swarmd if it is not among its own `servers`.
        """
        server = self._probes.pop(name, "")
        has_looped = server in (self._servers if servers is None else servers)
        if has_looped:
            self._skip_until[server] = self._clock.monotonic() + _LOOP_SKIP_SECONDS
            reason = "it forwards queries back to swarmd; give it different upstream servers"
            details = fields(
                server=server, listed_in="dns" if servers else self._file, reason=reason
            )
            log.warning("DNS forwarding loop detected; skipping upstream server", extra=details)
        return has_looped

    def _usable_servers(self, servers: Sequence[str] | None) -> list[str]:
        now = self._clock.monotonic()
        if now >= self._next_reload:
            self._next_reload = now + _RELOAD_INTERVAL
            self._reload()
        local_addresses = self._local_addresses()
        return [
            server
            for server in (self._servers if servers is None else servers)
            if self._skip_until.get(server, 0) <= now
            and server not in local_addresses
            and not _is_task_resolver(server)
        ]

    def _reload(self) -> None:
        try:
            stat = self._file.stat()
            version = stat.st_ino, stat.st_mtime_ns, stat.st_size
            if version != self._version:
                self._servers = parse_name_servers(self._file.read_text(errors="replace"))
                self._version = version
                self._skip_until.clear()
                self._unresponsive.clear()
        except OSError as error:
            log.debug("failed to read resolv.conf", extra=fields(reason=error))

    async def _look_up(self, packet: bytes, servers: Sequence[str] | None, *, tcp: bool) -> bytes:
        """Return the best upstream response, or b"" if no server responds."""
        started = self._clock.monotonic()
        attempts: dict[str, asyncio.Task[bytes]] = {}
        with contextlib.ExitStack() as cleanup:
            for server in dict.fromkeys(self._usable_servers(servers)):
                attempt = attempts[server] = self._tasks.start(self._send(server, packet, tcp=tcp))
                if server in self._monitors:
                    cleanup.callback(attempt.cancel)
                else:
                    self._monitors[server] = self._tasks.start(self._monitor(server, attempt))
                if server not in self._unresponsive:
                    await _wait_conclusive(attempts.values(), _NEXT_SERVER_SECONDS)
                if any(map(_is_conclusive, attempts.values())):
                    break
            await _wait_conclusive(attempts.values(), None)
            return await self._choose(attempts, started)

    async def _choose(self, attempts: Mapping[str, asyncio.Task[bytes]], started: float) -> bytes:
        """Return the conclusive response of the first-listed server, or else any error response.

        Earlier servers get extra time to overrule a negative response: a slow private server
        may know names that a fast public one does not.
        """
        has_records = any(any(_response(attempt)[6:8]) for attempt in attempts.values())
        for server, attempt in attempts.items():
            if not has_records:
                wait = _GRACE_SECONDS if server in self._unresponsive else _UNRESPONSIVE_SECONDS
                await _wait_conclusive([attempt], started + wait - self._clock.monotonic())
            if _is_conclusive(attempt):
                return attempt.result()
        return next(filter(None, map(_response, attempts.values())), b"")

    async def _send(
        self, server: str, packet: bytes, *, tcp: bool = False, seconds: float = _LOOKUP_SECONDS
    ) -> bytes:
        """Query one server with a random ID. Return b"" if it does not respond."""
        packet = _QUERY_ID.pack(self._rng.getrandbits(16)) + packet[2:]
        try:
            response = await (query_tcp if tcp else query_udp)(server, self._port, packet, seconds)
        except OSError as error:
            log.debug("upstream DNS query failed", extra=fields(server=server, reason=error))
            return b""
        self._unresponsive.discard(server)
        return response

    async def _monitor(self, server: str, attempt: asyncio.Task[bytes]) -> None:
        """Follow one query per server to its end, even if another server responds first."""
        try:
            await wait_any([attempt], _UNRESPONSIVE_SECONDS)
            if not attempt.done():
                self._unresponsive.add(server)
                await self._probe(server)
                if self._skip_until.get(server, 0) <= self._clock.monotonic():
                    await attempt
        finally:
            attempt.cancel()
            del self._monitors[server]

    async def _probe(self, server: str) -> None:
        """Query a random name, to see whether the server forwards it back to swarmd."""
        name = f"{_PROBE_PREFIX}{self._rng.getrandbits(64):x}.{ZONE}"
        self._probes[name] = server
        header = struct.pack("!6H", 0, 0x0100, 1, 0, 0, 0)
        question = write_name(name) + struct.pack("!2H", Type.A, 1)
        await self._send(server, header + question, seconds=_UNRESPONSIVE_SECONDS)
        self._probes.pop(name, None)


def _response(attempt: asyncio.Task[bytes]) -> bytes:
    return attempt.result() if attempt.done() and not attempt.cancelled() else b""


def _is_conclusive(attempt: asyncio.Task[bytes]) -> bool:
    response = _response(attempt)
    return bool(response) and response[3] & 0xF not in _INCONCLUSIVE_CODES


async def _wait_conclusive(
    attempts: Collection[asyncio.Task[bytes]], seconds: float | None
) -> None:
    """Wait until one attempt is conclusive, all have failed, or the time is up."""
    pending = {attempt for attempt in attempts if not attempt.done()}
    with contextlib.suppress(TimeoutError):
        async with time_limit(seconds):
            while pending and not any(map(_is_conclusive, attempts)):
                pending.difference_update(await wait_any(pending))


def parse_name_servers(text: str) -> Sequence[str]:
    """Return the servers in a resolv.conf. Like libc, default to 127.0.0.1 if it has none."""
    lines = (line.split() for line in text.splitlines())
    servers = [parts[1] for parts in lines if len(parts) > 1 and parts[0] == "nameserver"]
    return [server for server in servers if _is_address(server)] or ["127.0.0.1"]


def _is_address(text: str) -> bool:
    try:
        ipaddress.ip_address(text)
    except ValueError:
        return False
    return True


def _is_task_resolver(server: str) -> bool:
    """Return whether this is one of the loopback addresses that host processes query."""
    address = ipaddress.ip_address(server)
    return address in ipaddress.ip_network(LOOPBACK)

"""Merge the gossip member lists of Docker Engines, when one joins and periodically."""

import asyncio
import contextlib
import secrets
from collections.abc import Awaitable, Callable, Iterable, Sequence
from functools import partial
from random import Random
from typing import Final

from swarmd import api
from swarmd.api import networks, nodes
from swarmd.common.backoff import Backoff
from swarmd.common.clock import Clock
from swarmd.common.concurrency import time_limit, wait_event
from swarmd.common.logs import fields, get_logger
from swarmd.rules.networking import addresses
from swarmd.store import ReadTx, Select, Store, Updated, Watcher
from swarmd.store.events import CHANGES, Change
from workers.manager.features.gossip import messages
from workers.manager.features.gossip.messages import (
    EMPTY_MEMBER_LIST,
    HEADER,
    NONCE_BYTES,
    Members,
    keyring,
)

log = get_logger(__name__)
_SYNC_INTERVAL_SECONDS: Final = 15.0
_MIN_RETRY_SECONDS: Final = 0.5  # an engine that has just joined opens its port a moment later
_FAILURES_BEFORE_WARNING: Final = 6  # about 30 seconds
_MAX_FAILING_PER_ROUND: Final = 4  # each can delay the round by seconds

Exchange = Callable[[str, bytes, Sequence[bytes]], Awaitable[Members]]
PORT: Final = 7946
_TIMEOUT_SECONDS: Final = 3.0
PushPull = Callable[[str, bytes], Awaitable[Members | None]]
_MIN_CONTACTS: Final = 3  # a restarted engine stays listed under its old name for a while


def engine_address(node: api.Node) -> str:
    """Return the address of a Docker Engine that supports overlay networks, or "".

    An engine gossips even if it has not reconnected to this leader yet. Loopback addresses are
    excluded because other engines cannot reach them.
    """
    if nodes.is_down(node) or not networks.has_docker_overlay(node):
        return ""
    address = addresses.parse(node.status.addr)
    return "" if address is None or address.is_loopback else str(address)


async def exchange(host: str, message: bytes, keys: Sequence[bytes]) -> Members:
    """Send a member list to an engine and return the list that it had before.

    Raises OSError on a connection failure or timeout, and ValueError for an invalid response.
    """
    async with time_limit(_TIMEOUT_SECONDS):
        reader, writer = await asyncio.open_connection(host, PORT)
        with contextlib.closing(writer):
            writer.write(messages.encrypt(message, keys[0], secrets.token_bytes(NONCE_BYTES)))
            await writer.drain()
            try:
                header = await reader.readexactly(HEADER.size)
                body = await reader.readexactly(messages.body_length(header))
            except asyncio.IncompleteReadError as error:
                raise ConnectionError("connection closed without a response") from error
    # Parsing a thousand members would block the event loop for several milliseconds.
    return await asyncio.to_thread(
        lambda: messages.parse_members(messages.decrypt(header, body, keys))
    )


class Introducer:
    """The leader component that keeps all Docker Engines in one gossip network."""

    def __init__(
        self, store: Store, clock: Clock, rng: Random, exchange: Exchange = exchange
    ) -> None:
        self._store = store
        self._clock = clock
        self._rng = rng
        self._exchange = exchange
        self._backoff = Backoff(_MIN_RETRY_SECONDS, _SYNC_INTERVAL_SECONDS, rng)
        self._changed = asyncio.Event()
        self._failures: dict[str, int] = {}  # consecutive failures by address

    async def run(self) -> None:
        """Sync the engines until cancelled."""
        async with asyncio.TaskGroup() as group:
            group.create_task(self._sync_loop())
            await self._store.follow(self._follow, Select(api.Node, CHANGES, _engine_changed))

    async def _follow(self, watcher: Watcher) -> None:
        self._changed.set()
        async for _ in watcher:
            self._changed.set()

    async def _sync_loop(self) -> None:
        while True:
            await wait_event(self._changed, self._clock, await self._sync())
            if self._changed.is_set():
                self._backoff.reset()
                self._changed.clear()

    async def _sync(self) -> float | None:
        """Run one round and return the delay until the next, or None if none is needed."""
        view = self._store.view()
        hosts, keys = _engines(view), _keys(view)
        if len(hosts) <= 1 or not keys:
            return None
        self._rng.shuffle(hosts)
        self._failures = {host: self._failures[host] for host in hosts if host in self._failures}
        healthy = [host for host in hosts if host not in self._failures]
        failing = [host for host in hosts if host in self._failures]
        if await sync_members(
            [*healthy, *failing[:_MAX_FAILING_PER_ROUND]], partial(self._push_pull, keys)
        ):
            return self._backoff.next()
        self._backoff.reset()
        return _SYNC_INTERVAL_SECONDS

    async def _push_pull(self, keys: Sequence[bytes], host: str, message: bytes) -> Members | None:
        try:
            members = await self._exchange(host, message, keys)
        except (OSError, ValueError) as error:
            self._failures[host] = self._failures.get(host, 0) + 1
            if self._failures[host] == _FAILURES_BEFORE_WARNING:
                details = fields(engine=f"{host}:{PORT}", reason=str(error) or type(error).__name__)
                log.warning(
                    "Docker Engine gossip port is unreachable: its containers cannot reach other"
                    " hosts on overlay networks. Check that port 7946 (TCP and UDP) is open"
                    " between all nodes",
                    extra=details,
                )
            return None
        self._failures.pop(host, None)
        return members


def _engines(view: ReadTx) -> list[str]:
    return sorted({host for node in view.nodes.find() if (host := engine_address(node))})


def _keys(view: ReadTx) -> list[bytes]:
    return [
        key for cluster in view.clusters.find() for key in keyring(cluster.network_bootstrap_keys)
    ]


def _engine_changed(change: Change[api.Node]) -> bool:
    """Return whether an engine has come, gone or begun to accept tasks.

    An engine that joins a network before it knows its peers learns their tasks up to 30 s late.
    """
    new, old = change.object, change.old if isinstance(change, Updated) else api.Node()
    if (address := engine_address(new)) != engine_address(old):
        return True
    return bool(address) and (new.status.state, new.spec.availability) != (
        old.status.state,
        old.spec.availability,
    )


async def sync_members(hosts: Iterable[str], push_pull: PushPull) -> set[str]:
    """Introduce the engines to each other and return the hosts that did not respond.

    `push_pull` sends a member list to an engine and returns its previous list, or None on failure.
    The first engine to respond is sent all members that it lacks and spreads them by gossip. A
    connected cluster of any size therefore needs only a few exchanges.
    """
    first, contacted = "", 0
    message, names, known = EMPTY_MEMBER_LIST, set[bytes](), set[str]()
    unreachable = set()
    for host in hosts:
        if contacted >= _MIN_CONTACTS and host in known:
            continue
        members = await push_pull(host, message)
        if members is None:
            unreachable.add(host)
            continue
        if not first:
            first, message = host, members.message
        elif not members.names <= names:
            await push_pull(first, members.message)
        contacted += 1
        names |= members.names
        known |= members.hosts
    return unreachable

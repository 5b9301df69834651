"""Introduces engines to each other: at once when one comes, and again and again in case."""

import asyncio
from collections.abc import Awaitable, Callable, Sequence
from functools import partial
from random import Random
from typing import Final

from swarmd import api
from swarmd.api import addresses, networks, nodes
from swarmd.backoff import Backoff
from swarmd.clock import Clock, wait_event
from swarmd.logs import fields, get_logger
from swarmd.store import ReadTx, Select, Store, Updated, Watcher
from swarmd.store.events import CHANGES, Change
from workers.manager.gossip.exchange import PORT, exchange
from workers.manager.gossip.messages import Members, keyring
from workers.manager.gossip.sync import sync_members

log = get_logger(__name__)
_AGAIN_SECONDS: Final = 15.0
_FIRST_RETRY_SECONDS: Final = 0.5  # an engine that has just joined opens its port a moment later
_PATIENCE: Final = 6  # tries, in half a minute
_FAILING_ASKED: Final = 4  # in one meeting: each may take seconds, while others wait to be met

Exchange = Callable[[str, bytes, Sequence[bytes]], Awaitable[Members]]


def engine_address(node: api.Node) -> str:
    """The address of an engine that is there and has overlay networks; empty for other nodes.

    One on loopback has no address at which another could find it.
    """
    if not (nodes.is_ready(node) and networks.has_docker_overlay(node)):
        return ""
    found = addresses.parse(node.status.addr)
    return "" if found is None or found.is_loopback else str(found)


class Introducer:
    """Keeps the engines of the cluster in one gossip."""

    def __init__(
        self, store: Store, clock: Clock, rng: Random, exchange: Exchange = exchange
    ) -> None:
        self._store = store
        self._clock = clock
        self._random = rng
        self._exchange = exchange
        self._backoff = Backoff(_FIRST_RETRY_SECONDS, _AGAIN_SECONDS, rng)
        self._news = asyncio.Event()
        self._failures: dict[str, int] = {}  # by address, in a row

    async def run(self) -> None:
        """Introduce them, until cancelled."""
        async with asyncio.TaskGroup() as group:
            group.create_task(self._meet_for_ever())
            await self._store.follow(self._hear, Select(api.Node, CHANGES, _concerns_engines))

    async def _hear(self, watcher: Watcher) -> None:
        self._news.set()
        async for _ in watcher:
            self._news.set()

    async def _meet_for_ever(self) -> None:
        while True:
            await wait_event(self._news, self._clock, await self._meet())
            if self._news.is_set():
                self._backoff.reset()
                self._news.clear()

    async def _meet(self) -> float | None:
        """Seconds until they are to be looked at again; None where nobody is alone."""
        view = self._store.view()
        hosts, keys = _engines(view), _keys(view)
        if len(hosts) <= 1 or not keys:
            return None
        self._random.shuffle(hosts)
        self._failures = {one: self._failures[one] for one in hosts if one in self._failures}
        well = [one for one in hosts if one not in self._failures]
        failing = [one for one in hosts if one in self._failures]
        if await sync_members([*well, *failing[:_FAILING_ASKED]], partial(self._tell, keys)):
            return self._backoff.next()
        self._backoff.reset()
        return _AGAIN_SECONDS

    async def _tell(self, keys: Sequence[bytes], host: str, message: bytes) -> Members | None:
        try:
            answer = await self._exchange(host, message, keys)
        except (OSError, ValueError) as error:
            self._failures[host] = self._failures.get(host, 0) + 1
            if self._failures[host] == _PATIENCE:
                about = fields(engine=f"{host}:{PORT}", reason=str(error) or type(error).__name__)
                log.warning(
                    "an engine's gossip does not answer: its containers on overlay networks find"
                    " none on other hosts. Is port 7946, TCP and UDP, open between all nodes?",
                    extra=about,
                )
            return None
        self._failures.pop(host, None)
        return answer


def _engines(view: ReadTx) -> list[str]:
    return sorted({host for node in view.nodes.find() if (host := engine_address(node))})


def _keys(view: ReadTx) -> list[bytes]:
    return [
        key for cluster in view.clusters.find() for key in keyring(cluster.network_bootstrap_keys)
    ]


def _concerns_engines(change: Change[api.Node]) -> bool:
    now = engine_address(change.object)
    return now != (engine_address(change.old) if isinstance(change, Updated) else "")

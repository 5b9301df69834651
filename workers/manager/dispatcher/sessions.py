"""Registered nodes with their sessions, and the changes their streams have yet to send."""

import asyncio
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field
from random import Random
from typing import Final

from swarmd import ids
from swarmd.api.shutdown import Phase
from swarmd.api.vitals import Vitals
from swarmd.clock import Clock
from swarmd.errors import Status, SwarmError, UnavailableError

_REGISTRATIONS: Final = 3
_REGISTRATIONS_SECONDS: Final = 8.0
_SETTLED_SECONDS: Final = 60.0  # on one host, after which the node is at home there
_GONE_SECONDS: Final = 180.0  # a refused agent asks once a minute at least
_NEVER: Final = float("-inf")


class NodeNotFoundError(SwarmError):
    """The cluster has no such node."""

    status = Status.NOT_FOUND

    def __init__(self) -> None:
        super().__init__("node not found")


class NodeNotRegisteredError(SwarmError):
    """The node has no session with this manager."""

    status = Status.NOT_FOUND

    def __init__(self) -> None:
        super().__init__("node not registered")


class SessionInvalidError(SwarmError):
    """The node has another session by now: it must register again."""

    status = Status.INVALID_ARGUMENT

    def __init__(self) -> None:
        super().__init__("session invalid")


@dataclass(slots=True)
class Registration:
    """A node that is, or is expected to be, in touch."""

    session_id: str  # "" while a new leader waits for the node
    registered_at: float
    attempts: int = 0
    host: str = ""
    original_host: str = ""  # the host that had the node before several took turns
    moved_at: float = _NEVER
    used: bool = False  # the agent knows of this session, as it used it
    clones: frozenset[str] = frozenset()  # hosts that are refused
    refused_at: float = _NEVER
    resumed: asyncio.Event | None = None  # set when the agent comes back with this very session
    vitals: Vitals | None = None  # by its last heartbeat
    period: float = 0.0  # within which it is to send the next, as it was told; 0 before the first
    shutdown: Phase | None = None


class Sessions:
    """The registrations, by node."""

    def __init__(self, clock: Clock, rng: Random) -> None:
        self._clock = clock
        self._random = rng
        self._nodes: dict[str, Registration] = {}

    def __len__(self) -> int:
        return len(self._nodes)

    def expect(self, node_id: str, host: str = "") -> None:
        """The node had a session with the leader before us, from that host."""
        self._nodes[node_id] = Registration(
            "", self._clock.monotonic(), host=host, original_host=host
        )

    def find_original(self, node_id: str, session_id: str, host: str) -> str:
        """Where the node runs, if the caller from `host` with that session is another host.

        Empty where it may register: it is alone, or it was there first, and the other is the copy.
        """
        found = self._nodes.get(node_id)
        if found is None or host in {"", found.host} or session_id == found.session_id:
            return ""
        if host not in found.clones and not (session_id and found.used):
            return ""
        if host == found.original_host:
            found.clones = frozenset({*found.clones, found.host}) - {host}
            return ""
        return self.refuse(found, host)

    def refuse(self, found: Registration, host: str) -> str:
        """Refuse that host as a copy; returns the host that has the node."""
        found.clones |= {host}
        found.refused_at = self._clock.monotonic()
        return found.host

    def find_conflict(self, node_id: str, session_id: str, host: str) -> Registration | None:
        """The live session of another host that the caller from `host` would end."""
        found = self._nodes.get(node_id)
        if found is None or host in {"", found.host} or session_id == found.session_id:
            return None
        return found if found.used and found.resumed is None else None

    def expire_clones(self, node_id: str) -> bool:
        """Whether there were some, of which nothing was heard for long."""
        found = self._nodes[node_id]
        gone = self._clock.monotonic() - found.refused_at > _GONE_SECONDS
        had, found.clones = found.clones, frozenset() if gone else found.clones
        return gone and bool(had)

    def count_attempt(self, node_id: str) -> None:
        """Let the node try to register; raises UnavailableError where it tries too often."""
        found = self._nodes.get(node_id)
        if found is None:
            return
        now = self._clock.monotonic()
        if now - found.registered_at > _REGISTRATIONS_SECONDS:
            found.attempts = 0
        found.attempts += 1
        if found.attempts > _REGISTRATIONS:
            message = f"node {node_id} exceeded rate limit count of registrations"
            raise UnavailableError(message)
        found.registered_at = now

    def register(self, node_id: str, host: str = "") -> str:
        """A new session for the node; the one before is invalid from here on."""
        before, now = self._nodes.get(node_id), self._clock.monotonic()
        fresh = Registration(ids.new_id(self._random), now, host=host, original_host=host)
        if before is not None:
            fresh.registered_at, fresh.attempts = before.registered_at, before.attempts
            fresh.clones = before.clones
            contested = now - before.moved_at < _SETTLED_SECONDS
            fresh.original_host = before.original_host if contested else before.host or host
            fresh.moved_at = before.moved_at if before.host == host else now
        self._nodes[node_id] = fresh
        return fresh.session_id

    def resume(self, node_id: str, host: str) -> None:
        """Continue a session; its host may have another address now."""
        found = self._nodes[node_id]
        found.host = host
        if found.resumed is not None:
            found.resumed.set()

    def touch(self, node_id: str, period: float = 0.0) -> float:
        """The agent used its session. Returns the period that it was told last, which is the one
        given, if any: whatever the cluster's is by now, its next heartbeat comes within that.
        """
        found = self._nodes[node_id]
        found.used = True
        found.period = period or found.period
        return found.period

    def record_vitals(self, node_id: str, vitals: Vitals | None) -> None:
        self._nodes[node_id].vitals = vitals

    def shutdown_phase(self, node_id: str) -> Phase | None:
        """Return the last shutdown phase that the node announced in its session."""
        return self._nodes[node_id].shutdown

    def record_shutdown(self, node_id: str, phase: Phase | None) -> None:
        self._nodes[node_id].shutdown = phase

    def vitals(self) -> dict[str, Vitals]:
        """How each node fares, of those that say so."""
        return {name: one.vitals for name, one in self._nodes.items() if one.vitals is not None}

    def is_valid(self, node_id: str, session_id: str) -> bool:
        found = self._nodes.get(node_id)
        return found is not None and session_id != "" and session_id == found.session_id

    def check(self, node_id: str, session_id: str) -> None:
        """Raises NodeNotRegisteredError or SessionInvalidError, unless this is its session."""
        if node_id not in self._nodes:
            raise NodeNotRegisteredError
        proof = self._nodes[node_id].resumed
        if not self.is_valid(node_id, session_id) or (proof is not None and not proof.is_set()):
            raise SessionInvalidError

    def remove(self, node_id: str) -> Registration | None:
        return self._nodes.pop(node_id, None)

    def clear(self) -> None:
        self._nodes.clear()


@dataclass(slots=True, eq=False)
class Feed:
    """What one stream has yet to look at; it waits here, and nothing polls."""

    changed: dict[str, None] = field(default_factory=dict)  # ids, in the order of their changes
    lost: bool = False  # events were dropped: look at everything
    _news: asyncio.Event = field(default_factory=asyncio.Event)

    def wake(self, *ids: str) -> None:
        self.changed |= dict.fromkeys(ids)
        self._news.set()

    async def wait(self) -> None:
        """Return once there is news since the last `take`."""
        await self._news.wait()

    def take(self, most: int) -> list[str]:
        """The ids that changed first, up to that many; the others stay news."""
        taken = list(self.changed)[:most]
        for each in taken:
            del self.changed[each]
        if not self.changed:
            self._news.clear()
        return taken


class Feeds:
    """The open streams, by node."""

    def __init__(self) -> None:
        self._feeds: dict[str, set[Feed]] = {}

    def __contains__(self, node_id: str) -> bool:
        return node_id in self._feeds

    @contextmanager
    def open(self, node_id: str) -> Iterator[Feed]:
        """A feed for one stream, for as long as the stream lives."""
        feed = Feed()
        self._feeds.setdefault(node_id, set()).add(feed)
        try:
            yield feed
        finally:
            self._feeds[node_id].discard(feed)
            if not self._feeds[node_id]:
                del self._feeds[node_id]

    def wake(self, node_id: str, *ids: str) -> None:
        for feed in self._feeds.get(node_id, ()):
            feed.wake(*ids)

    def wake_all(self, *, lost: bool = False) -> None:
        for feeds in self._feeds.values():
            for feed in feeds:
                feed.lost |= lost
                feed.wake()

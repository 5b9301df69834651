"""Agent sessions, and the changes that their streams have yet to send."""

import asyncio
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field
from random import Random
from typing import Final

from swarmd.common import ids
from swarmd.common.clock import Clock
from swarmd.errors import Status, SwarmError, UnavailableError
from swarmd.rules.lifecycle.shutdown import Phase
from swarmd.rules.scheduling.vitals import Vitals
from workers.manager.dispatcher.heartbeats import DEFAULT_PERIOD_SECONDS

_MAX_ATTEMPTS: Final = 3
_RATE_LIMIT_SECONDS: Final = 8.0
_SETTLED_SECONDS: Final = 60.0  # time on one host after which it counts as the original
_CLONE_EXPIRY_SECONDS: Final = 180.0  # a rejected agent retries at least once a minute
_NEVER: Final = float("-inf")
_OVERDUE_SECONDS: Final = 2.0  # after a heartbeat was due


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
    """The session has been replaced, so the agent must register again."""

    status = Status.INVALID_ARGUMENT

    def __init__(self) -> None:
        super().__init__("session invalid")


@dataclass(slots=True)
class Registration:
    """The session state of a connected or expected node."""

    session_id: str  # "" while a new leader waits for the node
    registered_at: float
    attempts: int = 0
    host: str = ""
    original_host: str = ""  # the node's host before a second host claimed it
    moved_at: float = _NEVER
    used: bool = False  # whether the agent has made a call with this session
    clones: frozenset[str] = frozenset()  # rejected hosts
    refused_at: float = _NEVER
    resumed: asyncio.Event | None = None  # set when the agent resumes this session
    vitals: Vitals | None = None  # from the last heartbeat
    period: float = 0.0  # the last heartbeat period sent to the agent, or 0
    shutdown: Phase | None = None
    is_restarting: bool = False
    called_at: float = _NEVER  # the last call in this session


class Sessions:
    """The registrations, by node."""

    def __init__(self, clock: Clock, rng: Random) -> None:
        self._clock = clock
        self._rng = rng
        self._nodes: dict[str, Registration] = {}

    def __len__(self) -> int:
        return len(self._nodes)

    def __contains__(self, node_id: str) -> bool:
        return node_id in self._nodes

    def last_call(self, node_id: str) -> float:
        """Return the monotonic time of the node's last call, or minus infinity."""
        entry = self._nodes.get(node_id)
        return _NEVER if entry is None else entry.called_at

    def is_expected(self, node_id: str) -> bool:
        """Return whether the node is registered and has not announced a shutdown."""
        return node_id in self._nodes and not self._nodes[node_id].shutdown

    def is_responsive(self, node_id: str) -> bool:
        """Return whether the node has a session and its heartbeats are on time."""
        entry = self._nodes.get(node_id)
        return entry is not None and bool(entry.session_id) and not self._is_overdue(entry)

    def overdue(self) -> list[str]:
        """Return the nodes that have missed a heartbeat without announcing a shutdown."""
        entries = self._nodes.items()
        return [key for key, entry in entries if self._is_overdue(entry) and not entry.shutdown]

    def _is_overdue(self, entry: Registration) -> bool:
        silence = self._clock.monotonic() - max(entry.called_at, entry.registered_at)
        return silence > (entry.period or DEFAULT_PERIOD_SECONDS) + _OVERDUE_SECONDS

    def expect(self, node_id: str, host: str = "") -> None:
        """Add a node that was connected to the previous leader from `host`."""
        self._nodes[node_id] = Registration(
            "", self._clock.monotonic(), host=host, original_host=host
        )

    def find_original(self, node_id: str, session_id: str, host: str) -> str:
        """Return the original host if the caller at `host` is known to be a clone.

        Returns "" if the caller may register, because there is no conflict or it is the original.
        """
        entry = self._nodes.get(node_id)
        if entry is None or host in {"", entry.host} or session_id == entry.session_id:
            return ""
        if host not in entry.clones and not (session_id and entry.used):
            return ""
        if host == entry.original_host:
            entry.clones = frozenset({*entry.clones, entry.host}) - {host}
            return ""
        return self.refuse(entry, host)

    def refuse(self, entry: Registration, host: str) -> str:
        """Mark `host` as a clone and return the host that owns the node."""
        entry.clones |= {host}
        entry.refused_at = self._clock.monotonic()
        return entry.host

    def find_conflict(self, node_id: str, session_id: str, host: str) -> Registration | None:
        """Return another host's active session that this registration would replace, if any."""
        entry = self._nodes.get(node_id)
        if entry is None or host in {"", entry.host} or session_id == entry.session_id:
            return None
        return entry if entry.used and entry.resumed is None else None

    def expire_clones(self, node_id: str) -> bool:
        """Drop clones that have stopped connecting, and return whether there were any."""
        entry = self._nodes[node_id]
        expired = self._clock.monotonic() - entry.refused_at > _CLONE_EXPIRY_SECONDS
        clones, entry.clones = entry.clones, frozenset() if expired else entry.clones
        return expired and bool(clones)

    def count_attempt(self, node_id: str) -> None:
        """Count a registration attempt. Raises UnavailableError above the rate limit."""
        entry = self._nodes.get(node_id)
        if entry is None:
            return
        now = self._clock.monotonic()
        if now - entry.registered_at > _RATE_LIMIT_SECONDS:
            entry.attempts = 0
        entry.attempts += 1
        if entry.attempts > _MAX_ATTEMPTS:
            message = f"node {node_id} exceeded rate limit count of registrations"
            raise UnavailableError(message)
        entry.registered_at = now

    def register(self, node_id: str, host: str = "") -> str:
        """Create a session for the node, invalidating the previous one."""
        previous, now = self._nodes.get(node_id), self._clock.monotonic()
        entry = Registration(ids.new_id(self._rng), now, host=host, original_host=host)
        entry.called_at = now
        if previous is not None:
            entry.registered_at, entry.attempts = previous.registered_at, previous.attempts
            entry.clones = previous.clones
            contested = now - previous.moved_at < _SETTLED_SECONDS
            entry.original_host = previous.original_host if contested else previous.host or host
            entry.moved_at = previous.moved_at if previous.host == host else now
        self._nodes[node_id] = entry
        return entry.session_id

    def resume(self, node_id: str, host: str) -> None:
        """Resume a session, possibly from a new address."""
        entry = self._nodes[node_id]
        entry.host, entry.is_restarting = host, False
        if entry.resumed is not None:
            entry.resumed.set()

    def touch(self, node_id: str, period: float = 0.0) -> float:
        """Mark the session as used and return the last period that was sent to the agent.

        A nonzero `period` is recorded first. The agent keeps to that period for its next heartbeat,
        even if the cluster setting has changed.
        """
        entry = self._nodes[node_id]
        entry.used, entry.called_at = True, self._clock.monotonic()
        entry.period = period or entry.period
        return entry.period

    def record_vitals(self, node_id: str, vitals: Vitals | None) -> None:
        self._nodes[node_id].vitals = vitals

    def shutdown_phase(self, node_id: str) -> Phase | None:
        """Return the last shutdown phase that the node announced in its session."""
        return self._nodes[node_id].shutdown

    def record_shutdown(self, node_id: str, phase: Phase | None) -> None:
        self._nodes[node_id].shutdown = phase

    def is_restarting(self, node_id: str) -> bool:
        """Return whether the agent has announced a restart in its session."""
        return self._nodes[node_id].is_restarting

    def record_restart(self, node_id: str) -> None:
        self._nodes[node_id].is_restarting = True

    def vitals(self) -> dict[str, Vitals]:
        """Return the latest vitals of the nodes that report them."""
        return {
            node_id: entry.vitals
            for node_id, entry in self._nodes.items()
            if entry.vitals is not None
        }

    def is_valid(self, node_id: str, session_id: str) -> bool:
        entry = self._nodes.get(node_id)
        return entry is not None and session_id != "" and session_id == entry.session_id

    def check(self, node_id: str, session_id: str) -> None:
        """Validate a session. Raises NodeNotRegisteredError or SessionInvalidError."""
        if node_id not in self._nodes:
            raise NodeNotRegisteredError
        resumed = self._nodes[node_id].resumed
        if not self.is_valid(node_id, session_id) or (resumed is not None and not resumed.is_set()):
            raise SessionInvalidError

    def remove(self, node_id: str) -> Registration | None:
        return self._nodes.pop(node_id, None)

    def clear(self) -> None:
        self._nodes.clear()


@dataclass(slots=True, eq=False)
class Feed:
    """The pending changes of one stream."""

    changed: dict[str, None] = field(default_factory=dict)  # ordered set of IDs
    lost: bool = False  # events were dropped, so a full resync is needed
    _wakeup: asyncio.Event = field(default_factory=asyncio.Event)

    def wake(self, *ids: str) -> None:
        self.changed |= dict.fromkeys(ids)
        self._wakeup.set()

    async def wait(self) -> None:
        """Wait until there are changes to take."""
        await self._wakeup.wait()

    def take(self, limit: int) -> list[str]:
        """Remove and return up to `limit` of the oldest changed IDs."""
        batch = list(self.changed)[:limit]
        for object_id in batch:
            del self.changed[object_id]
        if not self.changed:
            self._wakeup.clear()
        return batch


class Feeds:
    """The open streams, by node."""

    def __init__(self) -> None:
        self._feeds: dict[str, list[Feed]] = {}

    def __contains__(self, node_id: str) -> bool:
        return node_id in self._feeds

    @contextmanager
    def open(self, node_id: str) -> Iterator[Feed]:
        """Register a feed for the lifetime of a stream."""
        feed = Feed()
        self._feeds.setdefault(node_id, []).append(feed)
        try:
            yield feed
        finally:
            self._feeds[node_id].remove(feed)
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

"""Single-use login links and the browser sessions that they create."""

import asyncio
import contextlib
import secrets
from collections.abc import Iterator
from dataclasses import asdict, dataclass
from typing import Any, Final

from swarmd.common.clock import Clock
from workers.web.http.messages import HttpError

LINK_SECONDS: Final = 300.0
SESSION_IDLE_SECONDS: Final = 300.0
MAX_LINKS_PER_USER: Final = 32


@dataclass(frozen=True, slots=True)
class Permissions:
    """The permissions that a link grants."""

    read_only: bool
    uid: int | None = None
    """The Unix user whose roles apply, or None for an admin's link."""
    user: str = ""
    """The name of that user, because a new user can get the same UID."""
    author: str = ""
    """The client that created the link, for the history."""


class Session:
    """A browser's access, which lasts until it is revoked or has been idle for too long."""

    def __init__(self, key: str, permissions: Permissions, last_used: float, clock: Clock) -> None:
        self.key = key
        """The key of the link that created it."""
        self.permissions = permissions
        self.revoked = asyncio.Event()
        self._clock = clock
        self._users = 0
        self._last_used = last_used

    @property
    def last_used(self) -> float:
        return self._clock.monotonic() if self._users else self._last_used

    @property
    def is_valid(self) -> bool:
        is_recent = self._clock.monotonic() - self.last_used <= SESSION_IDLE_SECONDS
        return is_recent and not self.revoked.is_set()

    @contextlib.contextmanager
    def keep_alive(self) -> Iterator[None]:
        """Prevent expiry during the block, and count the idle time from its end."""
        self._users += 1
        try:
            yield
        finally:
            self._users -= 1
            self._last_used = self._clock.monotonic()


class Links:
    """The pending links and active sessions of one port."""

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self._pending: dict[str, tuple[float, Permissions]] = {}
        self._sessions: dict[str, Session] = {}

    def create(self, permissions: Permissions) -> str:
        """Create a link and return its key."""
        now = self._clock.monotonic()
        self._pending = {key: link for key, link in self._pending.items() if link[0] >= now}
        issued = [link[1] for link in self._pending.values()]
        issued += [session.permissions for session in self._sessions.values() if session.is_valid]
        count = sum(other.user == permissions.user for other in issued)
        if permissions.user and count >= MAX_LINKS_PER_USER:
            reason = f"{permissions.user} already has {count} dashboard links and sessions"
            raise HttpError(429, f"{reason}: end them with `swarmctl ui --end`")
        key = secrets.token_urlsafe(24)
        self._pending[key] = now + LINK_SECONDS, permissions
        return key

    def redeem(self, key: str) -> str | None:
        """Exchange a key for a session token. Return None if the key is used or expired."""
        link = self._pending.pop(key, None)
        if link is None or self._clock.monotonic() > link[0]:
            return None
        self._sessions = {token: old for token, old in self._sessions.items() if old.is_valid}
        token = secrets.token_urlsafe(24)
        self._sessions[token] = Session(key, link[1], self._clock.monotonic(), self._clock)
        return token

    def session(self, token: str) -> Session | None:
        """Return the session with this token, or None if it is unknown or has ended."""
        session = self._sessions.get(token)
        return session if session and session.is_valid else None

    def dump(self) -> dict[str, Any]:
        """Return the state for `load`. All processes of a host share the monotonic clock."""
        return {
            "links": [(key, end, asdict(granted)) for key, (end, granted) in self._pending.items()],
            "sessions": [
                (token, session.key, asdict(session.permissions), session.last_used)
                for token, session in self._sessions.items()
                if session.is_valid
            ],
        }

    def load(self, state: dict[str, Any]) -> None:
        for key, end, granted in state["links"]:
            self._pending[key] = end, Permissions(**granted)
        for token, key, granted, last_used in state["sessions"]:
            self._sessions[token] = Session(key, Permissions(**granted), last_used, self._clock)

    def revoke_link(self, key: str) -> None:
        """Revoke one link, or the session that it has created."""
        self._pending.pop(key, None)
        for session in self._sessions.values():
            if session.key == key:
                session.revoked.set()

    def revoke_all(self) -> None:
        """Revoke all links and sessions."""
        for session in self._sessions.values():
            session.revoked.set()
        self._pending.clear()
        self._sessions.clear()

    def revoke_user(self, user: str) -> None:
        """Revoke the links and sessions of one user."""
        for session in self._sessions.values():
            if session.permissions.user == user:
                session.revoked.set()
        self._pending = {key: link for key, link in self._pending.items() if link[1].user != user}

"""Single-use login links and the browser sessions that they create."""

import secrets
from dataclasses import dataclass
from typing import Final

from swarmd.clock import Clock

LINK_SECONDS: Final = 300.0


@dataclass(frozen=True, slots=True)
class Permissions:
    """The permissions that a link grants."""

    read_only: bool


class Links:
    """The pending links and active sessions. All are lost when the web process exits."""

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self._pending: dict[str, tuple[float, Permissions]] = {}
        self._sessions: dict[str, Permissions] = {}

    def create(self, permissions: Permissions) -> str:
        """Create a link and return its key."""
        now = self._clock.monotonic()
        self._pending = {key: link for key, link in self._pending.items() if link[0] >= now}
        key = secrets.token_urlsafe(24)
        self._pending[key] = now + LINK_SECONDS, permissions
        return key

    def redeem(self, key: str) -> str | None:
        """Exchange a key for a session token. Return None if the key is used or expired."""
        link = self._pending.pop(key, None)
        if link is None or self._clock.monotonic() > link[0]:
            return None
        session = secrets.token_urlsafe(24)
        self._sessions[session] = link[1]
        return session

    def permissions(self, session: str) -> Permissions | None:
        """Return the permissions of a session, or None if it is unknown."""
        return self._sessions.get(session)

    def revoke_all(self) -> None:
        """Revoke all links and sessions."""
        self._pending.clear()
        self._sessions.clear()

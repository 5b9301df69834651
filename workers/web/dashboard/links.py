"""Links that work once, and the browsers that opened them."""

import secrets
from dataclasses import dataclass
from typing import Final

from swarmd.clock import Clock

LINK_SECONDS: Final = 300.0


@dataclass(frozen=True, slots=True)
class Permissions:
    """What a link lets its browser do."""

    read_only: bool


class Links:
    """All of them end together, by `end` or with the worker."""

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self._fresh: dict[str, tuple[float, Permissions]] = {}
        self._known: dict[str, Permissions] = {}

    def create(self, rights: Permissions) -> str:
        """The key of a new link."""
        now = self._clock.monotonic()
        self._fresh = {key: link for key, link in self._fresh.items() if link[0] >= now}
        key = secrets.token_urlsafe(24)
        self._fresh[key] = now + LINK_SECONDS, rights
        return key

    def redeem(self, key: str) -> str | None:
        """What the browser is known by from now on; None where the link is used up or too old."""
        found = self._fresh.pop(key, None)
        if found is None or self._clock.monotonic() > found[0]:
            return None
        session = secrets.token_urlsafe(24)
        self._known[session] = found[1]
        return session

    def permissions(self, session: str) -> Permissions | None:
        """None for an unknown browser."""
        return self._known.get(session)

    def revoke_all(self) -> None:
        """No browser is known any more, and no link works."""
        self._fresh.clear()
        self._known.clear()

"""Whether this node is receiving assignments from a manager."""

from collections.abc import Callable
from typing import Final

from swarmd.common.clock import Clock

STARTUP_GRACE_SECONDS: Final = 5.0
_RECONNECT_GRACE_SECONDS: Final = 1.0


class ManagerContact:
    """Tracks outages. An outage begins after a grace period, so a reconnect is not one."""

    def __init__(self, clock: Clock, on_change: Callable[[], None]) -> None:
        self._clock = clock
        self._on_change = on_change
        self._outage_start: float | None = clock.monotonic() + STARTUP_GRACE_SECONDS
        self.connected_at = 0.0
        """When the current session received its first assignments (monotonic)."""
        self.has_connected = False
        """Whether this agent process has ever received assignments."""
        self.is_rejected = False
        """Whether a manager refused this node because it was removed or is a duplicate."""
        self.is_removed = False
        """Whether it was removed. Only a restored cluster can accept it again."""
        self.is_given_up = False
        """Whether no manager is expected soon, because this node's state is unusable."""

    @property
    def is_connected(self) -> bool:
        return self._outage_start is None

    def is_outage(self, min_seconds: float = 0.0) -> bool:
        """Return whether an outage has lasted for at least this long."""
        start = self._outage_start
        return start is not None and self._clock.monotonic() >= start + min_seconds

    def connected(self) -> None:
        """Record that assignments have arrived."""
        if not self.is_connected:
            self.connected_at = self._clock.monotonic()
        self._outage_start, self.has_connected, self.is_rejected = None, True, False
        self.is_removed = False
        self._on_change()

    def reject(self, *, is_removal: bool) -> None:
        """Record that a manager has refused this node."""
        self.is_rejected = True
        self.is_removed |= is_removal
        self._on_change()

    def give_up(self) -> None:
        """Skip the grace period at startup."""
        if not self.has_connected:
            self._outage_start, self.is_given_up = self._clock.monotonic(), True
            self._on_change()

    def disconnected(self) -> None:
        """Record that the session has ended."""
        if self._outage_start is None:
            self._outage_start = self._clock.monotonic() + _RECONNECT_GRACE_SECONDS
            self._on_change()

"""Estimation of a manager's replication lag.

The leader polls each manager's store version every second. It remembers one of its own versions and
when it saw it. The lag is the time that the manager takes to reach that version.
"""

from dataclasses import dataclass


@dataclass(slots=True)
class Lag:
    """The replication lag of one manager, as of the last poll."""

    seconds: float = 0.0
    _target_version: int = 0
    _since: float = 0.0
    _waited: float = 0.0

    def update(self, version: int, newest: int, now: float) -> None:
        """Record that the manager had `version` when the leader had `newest`."""
        if version >= newest:
            self.seconds, self._target_version, self._waited = 0.0, 0, 0.0
        elif not self._target_version or version >= self._target_version:  # start a new measurement
            self.seconds, self._waited = self._waited, 0.0
            self._target_version, self._since = newest, now
        else:
            self._waited = now - self._since
            self.seconds = max(self.seconds, self._waited)

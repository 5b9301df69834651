"""How old a manager's copy of the store is (pure).

The leader asks the others each second for the version that they have. It remembers one version of
its own and since when it had it; until a manager has that one too, the manager is that much behind.
"""

from dataclasses import dataclass


@dataclass(slots=True)
class Lag:
    """Of one manager; `seconds` is by the last question."""

    seconds: float = 0.0
    _awaited: int = 0
    _since: float = 0.0
    _late: float = 0.0

    def update(self, version: int, newest: int, now: float) -> None:
        """It has `version`, and the leader had `newest` when it asked."""
        if version >= newest:
            self.seconds, self._awaited, self._late = 0.0, 0, 0.0
        elif not self._awaited or version >= self._awaited:  # it gets on: look how late it is anew
            self.seconds, self._late = self._late, 0.0
            self._awaited, self._since = newest, now
        else:
            self._late = now - self._since
            self.seconds = max(self.seconds, self._late)

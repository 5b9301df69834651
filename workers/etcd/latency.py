"""Reports a slow disk or a busy host in one line, instead of etcd's many.

etcd waits for the disk before it acknowledges a write. When that takes long, it logs many lines a
second: about the write to its log, about heartbeats that were late because of it, about requests.
"""

import re
from typing import Final

from swarmd.clock import Clock

_FSYNC: Final = "slow fdatasync"
_LATE: Final = "leader failed to send out heartbeat on time"
_COMES_OF_IT: Final = (
    _FSYNC,
    _LATE,
    "waiting for ReadIndex response took too long",
    "request stats",
)
# In seconds: heartbeats that are later than this may cause an election.
_WORTH_TELLING: Final = ((_FSYNC, 0.0), (_LATE, 0.3))
# Go's durations, as "1.204123s" or "812.5ms".
_TOOK: Final = re.compile(r'"(?:took|exceeded-duration)":"([^"]+)"')
_DURATION: Final = re.compile(r"([\d.]+)(µs|ms|s|m|h)")
_UNITS: Final = {"µs": 1e-6, "ms": 1e-3, "s": 1.0, "m": 60.0, "h": 3600.0}
_TELL_SECONDS: Final = 60.0
_OVER_SECONDS: Final = 30.0


def parse_duration(text: str) -> float:
    """Seconds of a Go duration; 0 if it is not one."""
    return sum(float(number) * _UNITS[unit] for number, unit in _DURATION.findall(text))


class LatencyMonitor:
    """What etcd's own words say of the disk."""

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self._heard: dict[str, tuple[float, float]] = {}  # of what, when last, and the worst
        self._told = -_TELL_SECONDS

    def observe(self, said: str, line: str) -> bool:
        """Take in a line and what it says; whether slowness is the cause of such lines."""
        if not said.startswith(_COMES_OF_IT):
            return False
        found = _TOOK.search(line)
        took = parse_duration(found[1]) if found else 0.0
        for kind, least in _WORTH_TELLING:
            if said.startswith(kind) and took >= least:
                self._heard[kind] = self._clock.monotonic(), max(took, self._worst(kind))
        return True

    def _worst(self, kind: str) -> float:
        """The worst recent delay of that kind, in seconds; 0 if there was none."""
        heard, worst = self._heard.get(kind, (-_OVER_SECONDS, 0.0))
        return worst if self._clock.monotonic() - heard < _OVER_SECONDS else 0.0

    @property
    def warning(self) -> str:
        """A warning while etcd is slow, and for a while after; else empty."""
        if worst := self._worst(_FSYNC):
            return (
                f"the disk is slow: a write to etcd's log took up to {worst:.1f} s, and the "
                "managers' writes wait for it: move the state directory to a faster disk"
            )
        if worst := self._worst(_LATE):
            return (
                f"etcd is held up: its heartbeats were up to {worst:.1f} s late, as happens "
                "when the processors are busy or the disk is slow, and the managers' writes wait"
            )
        return ""

    def take_due_warning(self) -> str:
        """The sentence, where it is time to log it (again)."""
        now = self._clock.monotonic()
        if not self.warning or now - self._told < _TELL_SECONDS:
            return ""
        self._told = now
        return self.warning

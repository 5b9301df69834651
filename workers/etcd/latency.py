"""A single warning that summarizes etcd's messages about a slow disk or a busy host.

etcd syncs to disk before it acknowledges a write. If that is slow, it logs many lines per second
about slow syncs, late heartbeats and slow requests.
"""

import re
from typing import Final

from swarmd.common.clock import Clock

_FSYNC: Final = "slow fdatasync"
_LATE_HEARTBEAT: Final = "leader failed to send out heartbeat on time"
_LATENCY_MESSAGES: Final = (
    _FSYNC,
    _LATE_HEARTBEAT,
    "waiting for ReadIndex response took too long",
    "request stats",
)
# Minimum delays to report, in seconds. Heartbeats later than this may cause an election.
_THRESHOLDS: Final = ((_FSYNC, 0.0), (_LATE_HEARTBEAT, 0.3))
# Go durations, such as "1.204123s" or "812.5ms".
_TOOK: Final = re.compile(r'"(?:took|exceeded-duration)":"([^"]+)"')
_DURATION: Final = re.compile(r"([\d.]+)(µs|ms|s|m|h)")
_UNITS: Final = {"µs": 1e-6, "ms": 1e-3, "s": 1.0, "m": 60.0, "h": 3600.0}
_LOG_INTERVAL_SECONDS: Final = 60.0
_EXPIRY_SECONDS: Final = 30.0


def parse_duration(text: str) -> float:
    """Convert a Go duration to seconds. Returns 0 for invalid input."""
    return sum(float(number) * _UNITS[unit] for number, unit in _DURATION.findall(text))


class LatencyMonitor:
    """A tracker of the delays that etcd logs."""

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self._delays: dict[str, tuple[float, float]] = {}  # kind -> (last seen, maximum delay)
        self._logged_at = -_LOG_INTERVAL_SECONDS

    def observe(self, message: str, line: str) -> bool:
        """Record a log line and return whether it is a symptom of high latency."""
        if not message.startswith(_LATENCY_MESSAGES):
            return False
        match = _TOOK.search(line)
        delay = parse_duration(match[1]) if match else 0.0
        for kind, threshold in _THRESHOLDS:
            if message.startswith(kind) and delay >= threshold:
                self._delays[kind] = self._clock.monotonic(), max(delay, self._max_delay(kind))
        return True

    def _max_delay(self, kind: str) -> float:
        """Return the longest recent delay of this kind in seconds, or 0."""
        seen_at, worst = self._delays.get(kind, (-_EXPIRY_SECONDS, 0.0))
        return worst if self._clock.monotonic() - seen_at < _EXPIRY_SECONDS else 0.0

    @property
    def warning(self) -> str:
        """The warning text, or "" if etcd has not been slow recently."""
        if worst := self._max_delay(_FSYNC):
            return (
                f"the disk is slow: etcd log writes took up to {worst:.1f} s, which delays cluster"
                " changes. Move the state directory to a faster disk"
            )
        if worst := self._max_delay(_LATE_HEARTBEAT):
            return (
                f"etcd is slow: heartbeats were up to {worst:.1f} s late, which delays cluster"
                " changes. Check for high CPU load or a slow disk"
            )
        return ""

    def take_due_warning(self) -> str:
        """Return the warning if it is due to be logged, or "" otherwise."""
        now = self._clock.monotonic()
        if not self.warning or now - self._logged_at < _LOG_INTERVAL_SECONDS:
            return ""
        self._logged_at = now
        return self.warning

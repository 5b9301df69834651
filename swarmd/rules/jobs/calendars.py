"""Cron expressions: `30 3 * * *`, `0 30 3 * * *` (with seconds), `@daily` and `@every 90m`.

The fields follow Debian's cron, including across daylight saving changes: a job with a fixed time
runs exactly once on such days. An `@every` interval is measured from the previous run.
"""

import re
from collections.abc import Callable
from datetime import UTC, datetime, tzinfo
from functools import lru_cache
from typing import Final
from zoneinfo import ZoneInfo

from cronsim import CronSim, CronSimError

from swarmd.api import times

NextAfter = Callable[[float], float | None]
"""Maps a Unix time to the next scheduled time, or to None if there is none."""

_NAMED: Final = {
    "@yearly": "0 0 1 1 *",
    "@annually": "0 0 1 1 *",
    "@monthly": "0 0 1 * *",
    "@weekly": "0 0 * * 0",
    "@daily": "0 0 * * *",
    "@midnight": "0 0 * * *",
    "@hourly": "0 * * * *",
}
_CACHED_EXPRESSIONS: Final = 512
_CACHED_TIMES: Final = 8
_EVERY: Final = "@every"
_ZONE: Final = re.compile(r"(?:CRON_)?TZ=(\S+)\s+(.*)", re.DOTALL)  # swarm-cronjob's syntax
_FIELDS: Final = "second (optional), minute, hour, day of month, month and weekday"


@lru_cache(_CACHED_EXPRESSIONS)
def read(text: str, zone: tzinfo = UTC) -> NextAfter:
    """Parse a cron expression, or raise ValueError.

    A prefix such as `CRON_TZ=Asia/Tokyo` takes precedence over `zone`.
    """
    prefix = _ZONE.fullmatch(text.strip())
    if prefix is not None:
        zone, text = read_zone(prefix[1]), prefix[2]
    parts = text.split()
    if parts[:1] == [_EVERY]:
        return _parse_interval(" ".join(parts[1:]))
    if len(parts) == 1 and parts[0].startswith("@"):
        return _parse_name(parts[0], zone)
    return _parse_fields(parts, zone)


def read_zone(name: str) -> tzinfo:
    """Look up a time zone by name, or raise ValueError."""
    try:
        return ZoneInfo(name)
    except (KeyError, ValueError, OSError) as error:  # unknown name, path or directory
        raise ValueError(f"unknown time zone {name!r}: use a name like Europe/Berlin") from error


def _parse_interval(text: str) -> NextAfter:
    seconds = times.seconds(times.read_duration(text))
    if seconds < 1:
        raise ValueError(f"the {_EVERY} interval must be at least 1s")
    return lambda timestamp: timestamp + seconds


def _parse_name(name: str, zone: tzinfo) -> NextAfter:
    fields = _NAMED.get(name.lower())
    if fields is None:
        known = ", ".join(_NAMED)
        raise ValueError(f"unknown schedule {name}: use {known} or {_EVERY} 90m")
    return _parse_fields(fields.split(), zone)


def _parse_fields(parts: list[str], zone: tzinfo) -> NextAfter:
    if len(parts) not in (5, 6):
        raise ValueError(f"expected five or six fields, got {len(parts)}: {_FIELDS}")
    parts = ["*" if part == "?" else part for part in parts]
    try:
        seconds = sorted(CronSim(" ".join(parts), datetime.fromtimestamp(0, zone)).seconds)
    except CronSimError as error:
        reason = str(error).lower()
        if "day-of-month" in reason:
            reason += ", or the day does not exist in these months"
        raise ValueError(f"{reason}; the fields are {_FIELDS}") from error

    # CronSim follows Debian's rules for daylight saving time only without a field for seconds.
    fields = " ".join(parts[-5:])

    @lru_cache(_CACHED_TIMES)  # Each check of a job asks about the same few times.
    def next_after(timestamp: float) -> float | None:
        minutes = CronSim(fields, datetime.fromtimestamp(timestamp - seconds[-1], zone))
        candidates = (minute.timestamp() + second for minute in minutes for second in seconds)
        # During the hour that repeats when daylight saving ends, the first may be in the past.
        return next((candidate for candidate in candidates if candidate > timestamp), None)

    return next_after

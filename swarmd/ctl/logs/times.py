"""Parse the values of --since and --until. As in journalctl, times are local by default."""

import re
from datetime import UTC, datetime, timedelta
from typing import Final, Literal

import click
from google.protobuf.timestamp_pb2 import Timestamp

from swarmd.api import times

_DAYS_AGO: Final = {"today": 0, "yesterday": 1}
_TIME_OF_DAY: Final = re.compile(r"\d\d?:")


def parse_time(text: str, now: float, flag: Literal["--since", "--until"]) -> Timestamp:
    """Parse a Unix time, a date and time, or a duration before `now`. Raise BadParameter."""
    timestamp, value = Timestamp(), text.strip()
    try:
        if re.fullmatch(r"\d{1,11}(\.\d{1,9})?", value):
            timestamp.seconds, timestamp.nanos = int(value.partition(".")[0]), _nanos(value)
        elif moment := _parse_calendar_time(value, now):
            # If the clocks change, a local time has two readings. The period includes both.
            readings = [moment.replace(fold=fold).astimezone(UTC) for fold in (0, 1)]
            timestamp.FromDatetime(min(readings) if flag == "--since" else max(readings))
            timestamp.nanos = _nanos(value) or timestamp.nanos  # datetime only has microseconds
        else:
            age = 0 if value.lower() == "now" else times.read_duration(value).ToNanoseconds()
            timestamp.FromNanoseconds(max(0, int(now * 1e9) - age))
    except (ValueError, OverflowError) as error:
        raise click.BadParameter(
            f"{text!r} is not a time such as 03:00, yesterday or 2026-01-31T08:00, and is not a"
            " duration such as 1h30m",
            param_hint=flag,
        ) from error
    if flag == "--since" and _TIME_OF_DAY.match(value) and timestamp.seconds > now:
        raise click.BadParameter(
            f"{text!r} is later today: use 'yesterday {value}', or add a date", param_hint=flag
        )
    return timestamp


def _parse_calendar_time(text: str, now: float) -> datetime | None:
    """Parse a day, a time of day or both. Return None for other text, or raise ValueError."""
    day, _, clock = ("today", "", text) if _TIME_OF_DAY.match(text) else text.partition(" ")
    if (days := _DAYS_AGO.get(day.lower())) is not None:
        day = str(datetime.fromtimestamp(now, UTC).astimezone().date() - timedelta(days))
    elif not re.match(r"\d{4}-", day):
        return None
    clock = re.sub(r"^(?=\d:)", "0", clock.strip())
    return datetime.fromisoformat(f"{day} {clock}".strip())


def _nanos(text: str) -> int:
    fraction = re.search(r"\.(\d{1,9})", text)
    return int(fraction[1].ljust(9, "0")) if fraction else 0

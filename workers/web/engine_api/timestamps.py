"""Parse the times that Docker clients send in `since` and `until`."""

import contextlib
import re
import time
from datetime import datetime
from typing import Final

from google.protobuf.timestamp_pb2 import Timestamp

from swarmd.api import times
from workers.web.http.messages import HttpError

NANO: Final = 1_000_000_000
_UNIX: Final = re.compile(r"(\d{1,11})(?:\.(\d{1,9}))?", re.ASCII)


def parse_nanoseconds(text: str, name: str) -> int:
    """Convert a Unix time, an ISO 8601 time or an age such as 24h. Return 0 if `text` is empty."""
    if unix := _UNIX.fullmatch(text or "0"):
        return int(unix[1]) * NANO + int((unix[2] or "").ljust(9, "0"))
    with contextlib.suppress(ValueError):
        stamp = Timestamp()
        stamp.FromJsonString(text)
        return stamp.ToNanoseconds()
    with contextlib.suppress(ValueError):
        return int(datetime.fromisoformat(text).timestamp() * NANO)
    with contextlib.suppress(ValueError):
        return time.time_ns() - times.read_duration(text).ToNanoseconds()
    raise HttpError(400, f"invalid value for {name}: {text!r} is not a timestamp or a duration")

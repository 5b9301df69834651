"""The additions to SwarmKit's log API: an end time, and the logs of removed tasks."""

import math
from typing import Final

from google.protobuf.timestamp_pb2 import Timestamp

from swarmd import api
from swarmd.api import times
from swarmd.api.protos.log_range_pb2 import LogRange

FEATURE: Final = "task.logs"
"""The key in `kinds.SINCE` of nodes that retain logs and have log drivers for host processes."""

SLOT_ATTRIBUTE: Final = "swarmd.slot"
"""Marks the lines of a removed task, whose slot can no longer be looked up in the store."""


def set_until(options: api.LogSubscriptionOptions, until: Timestamp) -> None:
    """Request only the lines up to a time. Older nodes ignore this, so clients must filter too."""
    options.MergeFromString(LogRange(until=until).SerializeToString())


def get_until(options: api.LogSubscriptionOptions) -> Timestamp | None:
    """Return the time of the last requested line, or None if there is no limit."""
    extension = LogRange.FromString(options.SerializeToString())
    return extension.until if extension.HasField("until") else None


def time_range(options: api.LogSubscriptionOptions) -> tuple[float, float]:
    """Return the inclusive range of the requested lines, in seconds."""
    until = get_until(options)
    return times.seconds(options.since), math.inf if until is None else times.seconds(until)


def removed_slot(message: api.LogMessage) -> int | None:
    """Return the slot of a removed task (0 if it was global), or None for any other task."""
    for attribute in message.attrs:
        if attribute.key == SLOT_ATTRIBUTE and attribute.value.isdecimal():
            return int(attribute.value[:18])
    return None


def details(message: api.LogMessage) -> dict[str, str]:
    """Return the attributes that the log driver added to a line."""
    return {attr.key: attr.value for attr in message.attrs if attr.key != SLOT_ATTRIBUTE}

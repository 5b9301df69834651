"""The additions to SwarmKit's log API: an end time, and the logs of removed tasks."""

import math
from collections.abc import Collection
from typing import Final

from google.protobuf.timestamp_pb2 import Timestamp

from swarmd import api
from swarmd.api import times
from swarmd.api.protos.log_range_pb2 import LogRange

SLOT_ATTRIBUTE: Final = "swarmd.slot"
"""Marks the lines of a removed task, whose slot can no longer be looked up in the store."""

MIN_PREFIX_CHARS: Final = 8
"""The shortest ID prefix that selects a removed task."""


def set_until(options: api.LogSubscriptionOptions, until: Timestamp) -> None:
    """Request only the lines up to a time. Docker Engine ignores this, so clients filter too."""
    options.MergeFromString(LogRange(until=until).SerializeToString())


def get_until(options: api.LogSubscriptionOptions) -> Timestamp | None:
    """Return the time of the last requested line, or None if there is no limit."""
    extension = LogRange.FromString(options.SerializeToString())
    return extension.until if extension.HasField("until") else None


def time_range(options: api.LogSubscriptionOptions) -> tuple[float, float]:
    """Return the inclusive range of the requested lines, in seconds."""
    until = get_until(options)
    return times.seconds(options.since), math.inf if until is None else times.seconds(until)


def replica_key(service_id: str, slot: int) -> str:
    """Return the entry of `task_ids` that selects the removed tasks of a replica."""
    return f"{service_id}.{slot}"


def selects_removed(task_ids: Collection[str], service_id: str, slot: int, task_id: str) -> bool:
    """Return whether a selector names a removed task by its replica, its ID or an ID prefix."""
    prefixes = (task_id[:length] for length in range(MIN_PREFIX_CHARS, len(task_id)))
    return any(key in task_ids for key in (task_id, replica_key(service_id, slot), *prefixes))

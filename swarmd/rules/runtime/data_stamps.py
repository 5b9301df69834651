"""Compare and encode the stamps that identify data directories."""

import json
from typing import Final

from swarmd.api.protos.data_pb2 import DataStamp

_VERSION: Final = 1
_FIELDS: Final = ("id", "generation", "used_at", "filled")


def encode(stamp: DataStamp) -> str:
    return json.dumps({"version": _VERSION, **{name: getattr(stamp, name) for name in _FIELDS}})


def decode(text: str | bytes) -> DataStamp | None:
    """Return the stamp in a file or label, or None if there is no valid one."""
    try:
        values = json.loads(text)
        stamp = DataStamp(**{name: values[name] for name in _FIELDS})
        return stamp if values["version"] == _VERSION else None
    except (ValueError, TypeError, KeyError):
        return None


def supersedes(stamp: DataStamp, other: DataStamp) -> bool:
    """Return whether a stamp is a later generation of the same data."""
    return bool(stamp.id) and stamp.id == other.id and stamp.generation > other.generation


def mismatch(found: DataStamp, expected: DataStamp) -> str:
    """Return why a directory is neither the expected one nor a later state of it, or ""."""
    if expected.id and found.id != expected.id:
        return "was replaced by another directory"
    if (found.generation, found.used_at) < (expected.generation, expected.used_at):
        return "was replaced by an older copy"
    return ""

"""The status error with which an agent asks the manager to restart a task that has grown."""

from typing import Final

from swarmd import api

_PREFIX: Final = "restart requested: memory use is "
_MIB: Final = 1 << 20


def request(used_bytes: int, threshold_bytes: int) -> str:
    """Return the status error for a task that is above its threshold."""
    used, threshold = (round(count / _MIB, 1) for count in (used_bytes, threshold_bytes))
    return f"{_PREFIX}{used:g} MiB, above the threshold of {threshold:g} MiB"


def is_requested(status: api.TaskStatus) -> bool:
    return status.err.startswith(_PREFIX)

"""The status error with which an agent asks the manager to restart a task that has grown."""

from typing import Final

from swarmd.api.conditions import TaskCondition

_MIB: Final = 1 << 20


def request(used_bytes: int, threshold_bytes: int) -> str:
    """Return the status error for a task that is above its threshold."""
    used, threshold = (round(count / _MIB, 1) for count in (used_bytes, threshold_bytes))
    return TaskCondition.MEMORY_EXCEEDED.text(
        f"{used:g} MiB, above the threshold of {threshold:g} MiB"
    )

"""The order of tasks in time, which stays correct if the clock is set back."""

from collections.abc import Callable, Iterable, Sequence
from typing import Any, Final

from swarmd import api
from swarmd.api import times

MAX_SKEW_SECONDS: Final = 60.0
"""A larger inversion of timestamps is a clock step, and not the skew between two leaders."""


def oldest_first(tasks: Iterable[api.Task], key: Callable[[api.Task], Any]) -> Sequence[api.Task]:
    """Sort tasks by the times that `key` returns, or by their last write after a clock step."""
    by_time = sorted(tasks, key=key)
    by_write = sorted(by_time, key=lambda task: task.meta.version.index)
    written_at = [times.seconds(task.meta.updated_at) for task in by_write]
    was_set_back = bool(by_time) and max(written_at) > written_at[-1] + MAX_SKEW_SECONDS
    return by_write if was_set_back else by_time

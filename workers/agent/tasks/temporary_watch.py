"""Report a task whose private temporary directory stays full."""
# ruff: noqa: S108 - these paths are mount points

import asyncio
import contextlib
from collections.abc import Callable, Sequence
from typing import Final

from swarmd import api
from swarmd.api.conditions import TaskCondition
from swarmd.common.clock import Clock
from swarmd.common.concurrency import sleep_aligned
from swarmd.features.task_usage import UsageReader
from swarmd.rules.settings import options
from swarmd.system.sandbox.private_tmpfs import Finder, Space, Tmpfs

SAMPLE_SECONDS: Final = 10.0
_PATHS: Final = ("/tmp", "/var/tmp", "/dev/shm")
# The size of a directory follows the host's free memory, so a full one can have a little room.
_FULL_FRACTION: Final = 0.98
_USABLE_FRACTION: Final = 0.9


def has_directory(task: api.Task) -> bool:
    """Return whether the task has a temporary directory in memory."""
    values, mounts = options.of_task(task), task.spec.container.mounts
    is_mounted = any(mount.type == mount.TMPFS and mount.target in _PATHS for mount in mounts)
    return values.sandbox or values.private_tmp or is_mounted


async def watch(task: api.Task, report: Callable[[str], None], clock: Clock) -> None:
    """Report the task's error, or "", until cancelled. A directory that can grow does so sooner."""
    is_reported = TaskCondition.TEMPORARY_FULL.holds(task.status)
    was_full, mounts = is_reported, list[Tmpfs]()
    while True:
        await sleep_aligned(clock, SAMPLE_SECONDS)
        mounts = mounts or await asyncio.to_thread(_find_mounts, task)
        path = _find_full(mounts, _USABLE_FRACTION if is_reported else _FULL_FRACTION)
        is_reported, was_full = was_full and bool(path), bool(path)
        report(TaskCondition.TEMPORARY_FULL.text(path) if is_reported else "")


def _find_mounts(task: api.Task) -> list[Tmpfs]:
    with contextlib.suppress(OSError):
        if UsageReader().list_pids(task):  # A container's PID may be from another namespace.
            mounts = Finder().find(task.status.container.pid)
            return [mount for mount in mounts if mount.path in _PATHS]
    return []


def _find_full(mounts: Sequence[Tmpfs], fraction: float) -> str:
    for mount in mounts:
        with contextlib.suppress(OSError):  # The task has exited.
            if _is_above(mount.measure(), fraction):
                return mount.path
    return ""


def _is_above(space: Space, fraction: float) -> bool:
    amounts = (space.data_bytes, space.free_bytes), (space.files, space.free_files)
    return any(used > fraction * (used + free) for used, free in amounts)

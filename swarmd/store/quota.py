"""Restrict writes as the store approaches its quota.

At 90% (NEARLY_FULL), user objects cannot be created or grow. At 100% (FULL), tasks cannot be
created either. Each level ends three percentage points below its threshold.

Deletions and updates to existing nodes and tasks are always allowed, using headroom in the backend
beyond the quota. If that also runs out, the backend rejects all writes, including deletions.
"""

from collections.abc import Iterable
from dataclasses import dataclass, replace
from enum import IntEnum
from typing import Any, Final, Self

import humanize

from swarmd import api
from swarmd.errors import ResourceExhaustedError
from swarmd.store.events import AnyChange, Deleted, Updated


class QuotaLevel(IntEnum):
    OK = 0
    NEARLY_FULL = 1
    FULL = 2


_THRESHOLDS: Final = {QuotaLevel.NEARLY_FULL: 0.90, QuotaLevel.FULL: 1.00}
_HYSTERESIS: Final = 0.03  # prevents flapping between levels
_COMPACTION_THRESHOLD: Final = 0.75
_HEADROOM_BYTES: Final = 64 << 20
_USER_KINDS: Final = (
    api.Service,
    api.Network,
    api.Secret,
    api.Config,
    api.Volume,
    api.Extension,
    api.Resource,
)


@dataclass(frozen=True, slots=True)
class QuotaUsage:
    """The last measured usage, in bytes. A `quota` of 0 means no limit."""

    used: int = 0
    quota: int = 0
    level: QuotaLevel = QuotaLevel.OK

    def with_used(self, used: int) -> Self:
        """Return a copy with `used` bytes in use and the resulting level."""
        level = QuotaLevel.OK
        for candidate, threshold in _THRESHOLDS.items():
            bound = threshold - _HYSTERESIS if candidate <= self.level else threshold
            if self.quota and used >= bound * self.quota:
                level = candidate
        return replace(self, used=used, level=level)

    def with_added(self, size: int) -> Self:
        """Return a copy that includes `size` bytes written since the last measurement."""
        return self.with_used(self.used + size) if self.quota else self

    @property
    def needs_compaction(self) -> bool:
        """Whether to compact now, before any change has to be refused."""
        return bool(self.quota) and self.used >= _COMPACTION_THRESHOLD * self.quota

    @property
    def message(self) -> str:
        """A description of the problem and its fix; empty if the level is OK."""
        return _format_problem(self, "are rejected") if self.level else ""

    def check(self, changes: Iterable[AnyChange]) -> None:
        """Raise ResourceExhaustedError if the current level forbids any of the changes."""
        if self.level is not QuotaLevel.OK and any(self._rejects(change) for change in changes):
            raise ResourceExhaustedError(self.message)

    def _rejects(self, change: AnyChange) -> bool:
        if isinstance(change, Deleted):
            return False
        old = change.old if isinstance(change, Updated) else None
        if isinstance(change.object, api.Task):
            return old is None and self.level is QuotaLevel.FULL
        return isinstance(change.object, _USER_KINDS) and (
            old is None or _grows(old, change.object)
        )


UNLIMITED: Final = QuotaUsage()


def backend_quota_bytes(quota: int) -> int:
    """Return the backend's quota, with headroom for old revisions that await compaction."""
    return quota + _HEADROOM_BYTES


def format_alarm(used: int, quota: int) -> str:
    """Return a warning if a store of this size can reject changes, or else "".

    Only the manager knows the level, which depends on earlier usage. This assumes the worst.
    """
    usage = QuotaUsage(used, quota, QuotaLevel.FULL).with_used(used)
    return _format_problem(usage, "can be rejected") if usage.level else ""


def _format_problem(usage: QuotaUsage, outcome: str) -> str:
    used, quota = (humanize.naturalsize(size, binary=True) for size in (usage.used, usage.quota))
    changes = "changes" if usage.level is QuotaLevel.NEARLY_FULL else "new tasks and changes"
    return (
        f"the store is nearly full: {used} of its {quota} are in use, so {changes} that need "
        f"more space {outcome}: remove unused services, configs or secrets, or "
        "start the managers with a larger --quota-backend-bytes"
    )


def _grows(old: Any, new: Any) -> bool:
    """Return whether the user-defined part of an object grows.

    Fields that managers maintain must always be writable. A change that shrinks the object overall,
    such as a service rollback, never counts as growth.
    """
    if new.ByteSize() < old.ByteSize():
        return False
    if isinstance(new, api.Extension | api.Resource):
        return bool(new.ByteSize() > old.ByteSize())
    return bool(
        new.spec.ByteSize() > old.spec.ByteSize()
        or _count_desired_tasks(new) > _count_desired_tasks(old)
    )


def _count_desired_tasks(obj: Any) -> int:
    """Return the number of tasks that a service spec requests explicitly; 0 for other objects."""
    if not isinstance(obj, api.Service):
        return 0
    return max(obj.spec.replicated.replicas, obj.spec.replicated_job.max_concurrent)

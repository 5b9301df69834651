"""Limits what may be written as the store nears its quota (pure).

    AMPLE ──90 % in use──▶ SCARCE ──100 %─▶ SPENT        and back, each three percent lower

SCARCE: users' objects must not grow. SPENT: no tasks are created either. Removals are always
accepted, and so are state changes of existing nodes and tasks: the backend has some room beyond the
quota for them. Once that is used up too, it accepts nothing at all, not even a removal.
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


_BEGINS: Final = {QuotaLevel.NEARLY_FULL: 0.90, QuotaLevel.FULL: 1.00}
_ENDS_BELOW: Final = 0.03  # below where the level begins, so that it does not flap
_PRESSED: Final = 0.75
_BESIDE: Final = 64 << 20
_OF_USERS: Final = (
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
    """The last measurement, in bytes; a `quota` of 0 means no limit."""

    used: int = 0
    quota: int = 0
    level: QuotaLevel = QuotaLevel.OK

    def with_used(self, used: int) -> Self:
        """A copy with `used` bytes in use."""
        level = QuotaLevel.OK
        for one, begins in _BEGINS.items():
            bound = begins - _ENDS_BELOW if one <= self.level else begins
            if self.quota and used >= bound * self.quota:
                level = one
        return replace(self, used=used, level=level)

    def with_added(self, size: int) -> Self:
        """A copy with `size` more bytes written than measured, none of them freed yet."""
        return self.with_used(self.used + size) if self.quota else self

    @property
    def needs_compaction(self) -> bool:
        """Whether to compact now, before any change has to be refused."""
        return bool(self.quota) and self.used >= _PRESSED * self.quota

    @property
    def message(self) -> str:
        """What is wrong and what to do; empty while nothing is."""
        if self.level is QuotaLevel.OK:
            return ""
        used, quota = (humanize.naturalsize(one, binary=True) for one in (self.used, self.quota))
        what = "larger" if self.level is QuotaLevel.NEARLY_FULL else "larger, not even a task,"
        return (
            f"the store is nearly full: {used} of its {quota} are in use, and changes that make "
            f"it {what} are refused: remove services, configs or secrets that are not needed, or "
            "start the managers with a larger --quota-backend-bytes"
        )

    def check(self, changes: Iterable[AnyChange]) -> None:
        """Raises ResourceExhaustedError where one of these is not to be."""
        if self.level is not QuotaLevel.OK and any(self._refuses(one) for one in changes):
            raise ResourceExhaustedError(self.message)

    def _refuses(self, change: AnyChange) -> bool:
        if isinstance(change, Deleted):
            return False
        old = change.old if isinstance(change, Updated) else None
        if isinstance(change.object, api.Task):
            return old is None and self.level is QuotaLevel.FULL
        return isinstance(change.object, _OF_USERS) and (old is None or _grows(old, change.object))


UNLIMITED: Final = QuotaUsage()


def backend_quota_bytes(quota: int) -> int:
    """What the backend itself is to take: what was replaced has its room for a while longer."""
    return quota + _BESIDE


def _grows(old: Any, new: Any) -> bool:
    """Whether the user's part of the object grows; managers always have to write theirs.

    A service that goes back to what it was gets smaller by what it was to be.
    """
    if new.ByteSize() < old.ByteSize():
        return False
    if isinstance(new, api.Extension | api.Resource):
        return bool(new.ByteSize() > old.ByteSize())
    return bool(new.spec.ByteSize() > old.spec.ByteSize() or _tasks(new) > _tasks(old))


def _tasks(one: Any) -> int:
    """So many a service wants, as far as it says so."""
    if not isinstance(one, api.Service):
        return 0
    return max(one.spec.replicated.replicas, one.spec.replicated_job.max_concurrent)

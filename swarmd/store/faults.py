"""The record of stored objects that components could not process."""

import traceback
from collections.abc import Iterator
from dataclasses import dataclass
from typing import Any, Final

from swarmd.common.clock import Clock
from swarmd.common.logs import fields, get_logger
from swarmd.store.tables import ALL_KINDS, Kind
from swarmd.store.transaction import ReadTx

log = get_logger(__name__)

SHOWN_SECONDS: Final = 600.0
"""The time after which a fault that has not recurred is forgotten."""
_MAX_FAULTS: Final = 1000
_MAX_REASON_LENGTH: Final = 200
_KIND_BY_TYPE: Final = {kind.message: kind for kind in ALL_KINDS}


@dataclass(frozen=True, slots=True)
class Fault:
    """An unexpected exception in a component. `kind` is None if it involved no stored object."""

    component: str
    kind: Kind[Any] | None
    object_id: str
    version: int
    reason: str
    seen_at: float


class Faults:
    """The recent faults of the components that use one store."""

    def __init__(self, view: ReadTx, clock: Clock) -> None:
        self._view = view
        self._clock = clock
        self._faults: dict[tuple[str, str, type], Fault] = {}  # least recently seen first

    def report(self, component: str, error: BaseException) -> bool:
        """Record an exception. Log it and return True unless it is already known."""
        kind, obj = self._find_culprit(error)
        object_id, version = (obj.id, obj.meta.version.index) if kind else ("", 0)
        reason = f"{type(error).__name__}: {error}"[:_MAX_REASON_LENGTH]
        key = (component, object_id, type(error))
        previous = self._faults.pop(key, None)
        self._faults[key] = Fault(
            component, kind, object_id, version, reason, self._clock.monotonic()
        )
        if len(self._faults) > _MAX_FAULTS:  # during a flood, the log already has examples
            evicted = self._faults.pop(next(iter(self._faults)))
            previous = previous or evicted
        if previous is not None and self._is_recent(previous):
            return False
        event = "skipped an object that cannot be processed" if kind else "a component failed"
        details = fields(component=component, **({kind.name: object_id} if kind else {}))
        log.error(event, extra=details, exc_info=error)
        return True

    def current(self) -> Iterator[Fault]:
        """Yield the recent faults, except for those whose object has changed or been deleted."""
        for fault in filter(self._is_recent, self._faults.values()):
            obj = fault.kind and self._get(fault.kind, fault.object_id)
            if fault.kind is None or (obj and obj.meta.version.index <= fault.version):
                yield fault

    def _is_recent(self, fault: Fault) -> bool:
        return self._clock.monotonic() - fault.seen_at < SHOWN_SECONDS

    def _get(self, kind: Kind[Any], object_id: str) -> Any:
        return getattr(self._view, kind.table).get(object_id)

    def _find_culprit(self, error: BaseException) -> tuple[Kind[Any] | None, Any]:
        """Return the stored object that the innermost function of the traceback worked on.

        The caller cannot name it: a service can fail because of one of its tasks, or a node.
        """
        for frame, _ in reversed(list(traceback.walk_tb(error.__traceback__))):
            for value in frame.f_locals.values():
                kind = _KIND_BY_TYPE.get(type(value))
                if kind is not None and (stored := self._get(kind, value.id)) is not None:
                    return kind, stored
        return None, None

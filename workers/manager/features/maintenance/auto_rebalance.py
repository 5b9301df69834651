"""Automatic rebalancing of services with `swarmd.rebalance`.

A service is rebalanced once after a change to a node or to its own spec, and never in response to
its tasks. A failing destination therefore cannot make tasks move back and forth.
"""

from collections.abc import Iterable, Sequence
from random import Random
from typing import Any, Final

from swarmd import api
from swarmd.common.clock import Clock
from swarmd.common.logs import fields, get_logger
from swarmd.errors import SwarmError
from swarmd.rules.settings import options
from swarmd.store import AnyChange, Created, Deleted, Select, Store, Updated
from workers.manager.common.loop import MonotonicLoop
from workers.manager.common.placement import colocation
from workers.manager.features.maintenance import rebalance

log = get_logger(__name__)
QUIET_SECONDS: Final = 30.0
"""How long the nodes must be unchanged, so that a flapping node gets no tasks."""
_LABEL: Final = options.OPTIONS["auto_rebalance"].label


class AutoRebalance(MonotonicLoop):
    """The leader component that rebalances services once the cluster has been quiet."""

    def __init__(self, store: Store, clock: Clock, rng: Random) -> None:
        super().__init__(store, clock, rng)
        self._enabled: set[str] = set()

    def selects(self) -> Sequence[Select[Any]]:
        return (
            Select(api.Service, where=self._is_relevant),
            Select(api.Node, {Created, Updated}, self._changes_node),
        )

    async def resync(self) -> None:
        self._enabled = {s.id for s in self.store.view().services.find() if _is_enabled(s)}
        self._postpone(self._enabled)

    def handle_event(self, event: AnyChange) -> None:
        obj = event.object
        if isinstance(obj, api.Node):
            self._postpone(self._enabled)
        elif not isinstance(event, Deleted) and _is_enabled(obj):
            self._enabled.add(obj.id)
            self._postpone([obj.id])
        else:
            self._enabled.discard(obj.id)
            self.deadlines.set(obj.id, None)

    async def reconcile(self) -> None:
        now, tx = self.clock.monotonic(), self.store.view()
        due = sorted(self.deadlines.take(now))
        groups = colocation.Groups(tx)
        selected = [
            service
            for service in filter(None, map(tx.services.get, due))
            if _is_enabled(service) and not rebalance.why_fixed(service, groups)
        ]
        try:
            response = await rebalance.rebalance(self.store, selected)
        except SwarmError as error:
            log.warning("failed to rebalance; retrying", extra=fields(reason=error))
            unfinished = selected
        else:
            unfinished = [s for s in selected if s.spec.annotations.name in response.skipped]
        self._postpone(service.id for service in unfinished if service.id not in self.deadlines)

    def _postpone(self, service_ids: Iterable[str]) -> None:
        deadline = self.clock.monotonic() + QUIET_SECONDS
        for service_id in service_ids:
            self.deadlines.set(service_id, deadline)

    def _is_relevant(self, event: Any) -> bool:
        service: api.Service = event.object
        if not isinstance(event, Updated):
            return _LABEL in service.spec.annotations.labels
        has_label = any(_LABEL in s.spec.annotations.labels for s in (service, event.old))
        return has_label and service.spec != event.old.spec

    def _changes_node(self, event: Any) -> bool:
        if not self._enabled or not isinstance(event, Updated):
            return bool(self._enabled)
        new, old = event.object, event.old
        return bool(new.status.state != old.status.state or new.spec != old.spec)


def _is_enabled(service: api.Service) -> bool:
    return options.of_service(service.spec).auto_rebalance

"""Compute and serve the states of the stored services. See `swarmd.rules.replicas`."""

import dataclasses
import operator
from collections.abc import Iterable, Mapping, Sequence
from typing import Any, Final

from swarmd import api
from swarmd.api import services
from swarmd.api.protos.states_pb2 import ListStatesRequest, ListStatesResponse
from swarmd.api.protos.states_pb2_grpc import StatesServicer
from swarmd.common.clock import Clock
from swarmd.common.concurrency import iter_cooperatively
from swarmd.rules.lifecycle import dependencies
from swarmd.rules.replicas import messages
from swarmd.rules.replicas.slots import Facts
from swarmd.rules.replicas.summary import Summary
from swarmd.store import ReadTx, Store
from workers.manager.common.facts import facts_of
from workers.manager.common.guard import Guard
from workers.manager.common.history import service_history, stack_history
from workers.manager.orchestrators import start_order

_SERVICES_PER_STEP: Final = 10


class StateCache:
    """Computes a service's state again only if one of its objects has been replaced."""

    def __init__(self, store: Store) -> None:
        self._store = store
        self._guard = Guard("States", store)
        self._nodes: Mapping[str, api.Node] = {}
        self._summaries: dict[str, Summary] = {}

    async def read(self, now: float, service_ids: Iterable[str] | None = None) -> list[Summary]:
        """Return the states of all or some services, without those that are removed or damaged."""
        tx = self._store.view()
        if not _are_same(members := tx.nodes.find(), list(self._nodes.values())):
            self._nodes = {node.id: node for node in members}
        for service_id in [key for key in self._summaries if tx.services.get(key) is None]:
            del self._summaries[service_id]
        if service_ids is None:
            service_ids = [service.id for service in tx.services.find()]
        summaries = []
        async for service_id in iter_cooperatively(service_ids, _SERVICES_PER_STEP):
            if service := tx.services.get(service_id):
                with self._guard:
                    summaries.append(self._get(tx, service, now))
        return summaries

    def _get(self, tx: ReadTx, service: api.Service, now: float) -> Summary:
        known = self._summaries.get(service.id)
        is_same = known and known.service is service
        history = known.facts.history if known and is_same else service_history.read(tx, service)
        commit = stack_history.current_commit(tx, history[-1])
        facts = dataclasses.replace(
            facts_of(tx, service, now, self._nodes),
            wait=dependencies.describe_unmet(start_order.unmet_dependencies(tx, service)),
            history=history,
            commit=commit if commit.id else None,
            is_abandoned=_is_abandoned(tx, service),
        )
        is_fresh = known and (known.facts.now or 0.0) <= now < known.expires_at
        if not (known and is_fresh) or _has_changed(known.facts, facts):
            known = self._summaries[service.id] = Summary(facts)
        return known


def _is_abandoned(tx: ReadTx, service: api.Service) -> bool:
    if services.is_job(service) or not service.deployed_scale.held:
        return False
    history = tx.stack_histories.get(stack_history.history_id(stack_history.stack_of(service.spec)))
    return history is not None and any(map(stack_history.has_failed, history.revisions[-1:]))


def _has_changed(old: Facts, new: Facts) -> bool:
    before, after = (
        (item.service, item.nodes, item.breaker, item.record, *item.tasks) for item in (old, new)
    )
    added = operator.attrgetter("wait", "commit", "is_abandoned")
    return added(old) != added(new) or not _are_same(before, after)


def _are_same(first: Sequence[object], second: Sequence[object]) -> bool:
    return len(first) == len(second) and all(map(operator.is_, first, second))


class StatesApi(StatesServicer):
    def __init__(self, store: Store, clock: Clock) -> None:
        self._clock = clock
        self._cache = StateCache(store)

    async def ListStates(self, request: ListStatesRequest, context: Any) -> ListStatesResponse:
        summaries = await self._cache.read(
            self._clock.now(), sorted(set(request.service_ids)) or None
        )
        return ListStatesResponse(states=messages.select(summaries, request))

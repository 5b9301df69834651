"""The States gRPC service."""

from typing import Any

from swarmd.api.protos.states_pb2 import ListStatesRequest, ListStatesResponse
from swarmd.api.protos.states_pb2_grpc import StatesServicer
from swarmd.api.replicas import messages
from swarmd.clock import Clock
from swarmd.store import Store
from workers.manager.states.cache import StateCache


class StatesApi(StatesServicer):
    def __init__(self, store: Store, clock: Clock) -> None:
        self._clock = clock
        self._cache = StateCache(store)

    async def ListStates(self, request: ListStatesRequest, context: Any) -> ListStatesResponse:
        summaries = await self._cache.read(
            self._clock.now(), sorted(set(request.service_ids)) or None
        )
        return ListStatesResponse(states=messages.select(summaries, request))

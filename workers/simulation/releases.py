"""A client that starts and promotes canaries and restores revisions."""

from collections.abc import Callable
from random import Random

from swarmd import api
from swarmd.api import services
from swarmd.api.protos import revisions_pb2 as messages
from swarmd.common.clock import Clock
from swarmd.errors import SwarmError
from swarmd.rules.releases import canaries
from swarmd.store import Store
from workers.manager.control.releases import ReleasesApi


class Releaser:
    """A client of one leader's Releases service. Errors are traced and not retried."""

    def __init__(
        self, store: Store, clock: Clock, rng: Random, trace: Callable[[str], None]
    ) -> None:
        self._store = store
        self._rng = rng
        self._trace = trace
        self._api = ReleasesApi(store, clock, rng)

    async def act(self) -> None:
        """Perform one random action on a service that is not a job."""
        stored = self._store.view().services.find()
        candidates = [service for service in stored if not services.is_job(service)]
        if not candidates:
            return
        service = self._rng.choice(candidates)
        actions = [self._start_canary, self._start_canary, self._restore]
        if canaries.is_active(service):
            actions.append(self._promote)
        try:
            await self._rng.choice(actions)(service)
        except SwarmError as error:
            self._trace(f"releaser: request failed: {error}")

    async def _start_canary(self, service: api.Service) -> None:
        request = messages.StartCanaryRequest(
            service_id=service.id,
            service_version=service.meta.version,
            spec=service.spec,
            replicas=self._rng.choice((1, 1, 2)),
        )
        request.spec.task.container.labels["release"] = str(service.meta.version.index)
        await self._api.StartCanary(request, None)
        self._trace(f"releaser: starts a canary of {service.spec.annotations.name}")

    async def _promote(self, service: api.Service) -> None:
        request = messages.PromoteCanaryRequest(service_id=service.id, force=True)
        await self._api.PromoteCanary(request, None)
        self._trace(f"releaser: promotes {service.spec.annotations.name}")

    async def _restore(self, service: api.Service) -> None:
        listing = messages.ListRevisionsRequest(service_id=service.id)
        number = self._rng.choice((await self._api.ListRevisions(listing, None)).revisions).number
        request = messages.RestoreServiceRequest(service_id=service.id, number=number)
        await self._api.RestoreService(request, None)
        self._trace(f"releaser: restores revision {number} of {service.spec.annotations.name}")

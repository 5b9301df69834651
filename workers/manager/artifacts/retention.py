"""Determine which artifacts are still needed."""

from typing import Any

from swarmd.api import tasks
from swarmd.api.protos.artifacts_pb2 import ListRetainedRequest, ListRetainedResponse
from swarmd.api.protos.artifacts_pb2_grpc import ArtifactRetentionServicer
from swarmd.api.releases import artifacts
from swarmd.clock import iter_cooperatively
from swarmd.errors import NotLeaderError
from swarmd.store import ReadTx, Store, by
from workers.manager.history import retained_specs


class RetentionApi(ArtifactRetentionServicer):
    """The servicer that nodes ask before they delete cached artifacts."""

    def __init__(self, store: Store) -> None:
        self._store = store

    async def ListRetained(
        self, request: ListRetainedRequest, context: Any
    ) -> ListRetainedResponse:
        if not self._store.lease.held:
            raise NotLeaderError
        tx = self._store.view()
        retained = await retained_names(tx)
        return ListRetainedResponse(
            names=[name for name in request.names if name in retained],
            obsolete_links=[
                name for name, to in request.links.items() if _is_obsolete(tx, name, to)
            ],
        )


def _is_obsolete(tx: ReadTx, service_name: str, release_name: str) -> bool:
    """Return whether the service was removed, or a task has run its new release."""
    service = next(iter(tx.services.find(by.name(service_name))), None)
    if service is None or service.spec.annotations.name != service_name:
        return True
    release = artifacts.of_service(service.spec)
    if release is not None and release.name == release_name:
        return False
    return any(
        (tasks.has_completed(task) if tasks.belongs_to_job(task) else tasks.is_running(task))
        and artifacts.of_task(task) == release
        for task in tx.tasks.find(by.service(service.id))
    )


async def retained_names(tx: ReadTx) -> set[str]:
    """Return the digests and release names of all retained revisions."""
    names: set[str] = set()
    async for spec in iter_cooperatively(retained_specs(tx)):
        if release := artifacts.of_service(spec):
            names |= {release.source.digest, release.name}
    return names

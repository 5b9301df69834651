"""Determine which artifacts are still needed."""

from typing import Any

from swarmd.api.protos.artifacts_pb2 import ListRetainedRequest, ListRetainedResponse
from swarmd.api.protos.artifacts_pb2_grpc import ArtifactRetentionServicer
from swarmd.api.releases import artifacts
from swarmd.clock import iter_cooperatively
from swarmd.errors import NotLeaderError
from swarmd.store import ReadTx, Store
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
        retained = await retained_names(self._store.view())
        return ListRetainedResponse(names=[name for name in request.names if name in retained])


async def retained_names(tx: ReadTx) -> set[str]:
    """Return the digests and release names of all retained revisions."""
    names: set[str] = set()
    async for spec in iter_cooperatively(retained_specs(tx)):
        if release := artifacts.of_service(spec):
            names |= {release.source.digest, release.name}
    return names

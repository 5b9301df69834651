"""Remember which artifacts a limited user has supplied, and may therefore deploy.

Any manager receives uploads and downloads URLs, but the leader checks specs, so it keeps the list.
The list is in memory: after a change of leader, the client supplies the artifact again.
"""

from collections import defaultdict
from typing import Any, Final

from grpc import aio

from swarmd import api
from swarmd.api.protos.access_pb2 import Grant, RecordSupplyRequest
from swarmd.api.protos.access_pb2_grpc import AccessStub
from swarmd.api.protos.artifacts_pb2 import (
    FindUploadResponse,
    ResolveArtifactResponse,
    UploadResponse,
)
from swarmd.rpc.errors import from_rpc_error
from swarmd.rpc.forward import Leader
from swarmd.rules.releases import artifacts
from swarmd.store import Store
from workers.manager.common.history import retained_specs
from workers.manager.control.access.permissions import Permissions, stack_of

_MAX_PER_USER: Final = 1000
_TIMEOUT_SECONDS: Final = 10.0


def has_digest(spec: api.ServiceSpec, digest: str) -> bool:
    release = artifacts.of_service(spec)
    return release is not None and release.source.digest == digest


class Supplies:
    """The digests that each user has supplied most recently."""

    def __init__(self, store: Store, leader: Leader | None) -> None:
        self._store = store
        self._leader = leader
        self._digests: defaultdict[str, dict[str, None]] = defaultdict(dict)

    def of_user(self, user: str) -> frozenset[str]:
        return frozenset(self._digests.get(user, ()))

    def add(self, user: str, digest: str) -> None:
        digests = self._digests[user]
        digests.pop(digest, None)
        digests[digest] = None
        if len(digests) > _MAX_PER_USER:
            del digests[next(iter(digests))]

    async def observe(self, permissions: Permissions, request: Any, response: Any) -> None:
        """Record a verified upload or download, or make a client supply what it has not."""
        if isinstance(response, UploadResponse):
            await self._record(permissions.user, request.digest)
        elif isinstance(response, ResolveArtifactResponse) and response.digest:
            await self._record(permissions.user, response.digest)
        elif isinstance(response, FindUploadResponse):
            specs = retained_specs(self._store.view())
            stacks = {stack_of(s.annotations) for s in specs if has_digest(s, request.digest)}
            if not any(permissions.has(Grant.DEPLOYER, stack) for stack in stacks):
                # Even an unused upload may be deployed by another stack before this one.
                response.exists, response.needs_supply = False, bool(stacks)

    async def _record(self, user: str, digest: str) -> None:
        if self._leader is None or self._leader.is_local:
            self.add(user, digest)
            return
        stub: Any = AccessStub(await self._leader.channel())
        try:
            request = RecordSupplyRequest(user=user, digest=digest)
            await stub.RecordSupply(request, timeout=_TIMEOUT_SECONDS)
        except aio.AioRpcError as error:
            raise from_rpc_error(error) from error

"""The Health service."""

from collections.abc import Callable
from typing import Any, Final

from swarmd import api
from swarmd.api.protos import health_pb2_grpc
from swarmd.errors import Status, SwarmError

ServingStatus = api.HealthCheckResponse.ServingStatus
VERSION: Final = "swarmd-version"  # trailing metadata key for the store version
RAFT = "Raft"  # the service name that peers check; it refers to the store with any backend


class UnknownServiceError(SwarmError):
    status = Status.NOT_FOUND

    def __init__(self) -> None:
        super().__init__("unknown service")


class HealthServicer(health_pb2_grpc.HealthServicer):
    """The Health servicer. The empty service name, the manager itself, is always serving."""

    def __init__(self, version: Callable[[], int] | None = None) -> None:
        """Create the servicer. `version` returns the version of the local copy of the store."""
        self._version = version
        self._statuses = {RAFT: ServingStatus.SERVING}

    def set(self, service: str, *, serving: bool) -> None:
        self._statuses[service] = ServingStatus.SERVING if serving else ServingStatus.NOT_SERVING

    async def Check(self, request: api.HealthCheckRequest, context: Any) -> api.HealthCheckResponse:
        if not request.service:
            return api.HealthCheckResponse(status=ServingStatus.SERVING)
        status = self._statuses.get(request.service)
        if status is None:
            raise UnknownServiceError
        if self._version is not None:
            context.set_trailing_metadata(((VERSION, str(self._version())),))
        return api.HealthCheckResponse(status=status)

"""The Health service: whether this manager and its parts are serving."""

from collections.abc import Callable
from typing import Any, Final

from swarmd import api
from swarmd.api.protos import health_pb2_grpc
from swarmd.errors import Status, SwarmError

ServingStatus = api.HealthCheckResponse.ServingStatus
VERSION: Final = "swarmd-version"  # in an answer's trailing metadata: how far the store is
RAFT = "Raft"  # the part that peers ask for; here it stands for the store, whatever is below it


class UnknownServiceError(SwarmError):
    status = Status.NOT_FOUND

    def __init__(self) -> None:
        super().__init__("unknown service")


class HealthServicer(health_pb2_grpc.HealthServicer):
    """The manager as a whole serves as long as it answers; a part, until it says otherwise."""

    def __init__(self, version: Callable[[], int] | None = None) -> None:
        """`version` is that of the last transaction which this manager's copy of the store has."""
        self._version = version
        self._parts = {RAFT: ServingStatus.SERVING}

    def set(self, part: str, *, serving: bool) -> None:
        self._parts[part] = ServingStatus.SERVING if serving else ServingStatus.NOT_SERVING

    async def Check(self, request: api.HealthCheckRequest, context: Any) -> api.HealthCheckResponse:
        if not request.service:
            return api.HealthCheckResponse(status=ServingStatus.SERVING)
        status = self._parts.get(request.service)
        if status is None:
            raise UnknownServiceError
        if self._version is not None:
            context.set_trailing_metadata(((VERSION, str(self._version())),))
        return api.HealthCheckResponse(status=status)

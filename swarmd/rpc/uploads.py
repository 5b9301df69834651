"""List the uploads of a cluster."""

from typing import Any, Final

from grpc import aio

from swarmd.api.protos.artifacts_pb2 import ListUploadsRequest, UploadStatus
from swarmd.api.protos.artifacts_pb2_grpc import ArtifactsStub
from swarmd.rpc.limits import NO_RECEIVE_LIMIT

_CALL_SECONDS: Final = 30.0


async def list_uploads(channel: aio.Channel) -> list[UploadStatus]:
    """Fetch the uploads and their copies."""
    stub: Any = ArtifactsStub(channel)
    response = await stub.ListUploads(
        ListUploadsRequest(), timeout=_CALL_SECONDS, metadata=(NO_RECEIVE_LIMIT,)
    )
    return list(response.uploads)

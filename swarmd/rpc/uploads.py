"""List the uploads of a cluster."""

from typing import Any, Final

import grpc
from grpc import aio

from swarmd.api.protos.artifacts_pb2 import ListUploadsRequest, UploadStatus
from swarmd.api.protos.artifacts_pb2_grpc import ArtifactsStub
from swarmd.errors import UnimplementedError
from swarmd.rpc.limits import NO_RECEIVE_LIMIT

_CALL_SECONDS: Final = 30.0


async def list_uploads(channel: aio.Channel) -> list[UploadStatus]:
    """Fetch the uploads and their copies. Raise UnimplementedError if the manager is too old."""
    stub: Any = ArtifactsStub(channel)
    try:
        response = await stub.ListUploads(
            ListUploadsRequest(), timeout=_CALL_SECONDS, metadata=(NO_RECEIVE_LIMIT,)
        )
    except aio.AioRpcError as error:
        if error.code() is grpc.StatusCode.UNIMPLEMENTED:
            raise UnimplementedError(
                "this manager is too old to list uploads: upgrade it"
            ) from error
        raise
    return list(response.uploads)

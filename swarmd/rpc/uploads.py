"""List the uploads of a cluster, and check that a demotion does not lose one."""

import asyncio
import time
from typing import Any, Final

import grpc
from grpc import aio

from swarmd.api.protos.artifacts_pb2 import ListUploadsRequest, UploadStatus
from swarmd.api.protos.artifacts_pb2_grpc import ArtifactsStub
from swarmd.api.releases import upload_copies
from swarmd.errors import FailedPreconditionError, UnimplementedError
from swarmd.rpc.limits import NO_RECEIVE_LIMIT

_CALL_SECONDS: Final = 30.0
_PATIENCE_SECONDS: Final = 5.0  # a manager that was just promoted is still receiving its copies
_POLL_SECONDS: Final = 0.5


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


async def check_demotion(channel: aio.Channel, node_id: str) -> None:
    """Raise FailedPreconditionError if this manager keeps the only copy of a needed upload."""
    deadline = time.monotonic() + _PATIENCE_SECONDS
    while upload := await _find_only_copy(channel, node_id):
        if time.monotonic() > deadline:
            raise FailedPreconditionError(
                f"it has the only copy of {upload_copies.title(upload)}"
                f" ({upload_copies.describe_problems(upload)}); wait until `swarmctl upload ls`"
                " shows another copy"
            )
        await asyncio.sleep(_POLL_SECONDS)


async def _find_only_copy(channel: aio.Channel, node_id: str) -> UploadStatus | None:
    try:
        uploads = await list_uploads(channel)
    except UnimplementedError:
        return None
    for upload in uploads:
        is_last_manager = len(upload.copies) == 1  # the leader refuses that demotion itself
        holders = [copy.node_id for copy in upload_copies.holders(upload)]
        if holders == [node_id] and not is_last_manager:
            return upload
    return None

"""Ask the cluster what exists only on one server, and describe the answer.

Every command that takes a server out of service uses `read`.
"""

import asyncio
import time
from collections.abc import Iterable
from typing import Any, Final

from grpc import aio

from swarmd.api.protos.artifacts_pb2 import UploadCopy
from swarmd.api.protos.maintenance_pb2 import Holding, ListHoldingsRequest
from swarmd.api.protos.maintenance_pb2_grpc import MaintenanceStub
from swarmd.errors import FailedPreconditionError
from swarmd.rpc.limits import NO_RECEIVE_LIMIT
from swarmd.rpc.lists import call_with_retry
from swarmd.rpc.uploads import list_uploads
from swarmd.rules.releases import upload_copies

DATA: Final = (Holding.DATA_DIRECTORY, Holding.LOCAL_DATA, Holding.UNUSED_DATA)
"""The kinds that are an application's files."""
_CALL_SECONDS: Final = 30.0
_PATIENCE_SECONDS: Final = 5.0  # a manager that was just promoted is still receiving its copies
_POLL_SECONDS: Final = 0.5


async def read(channel: aio.Channel, node_id: str) -> list[Holding]:
    """Return the node's holdings."""
    stub: Any = MaintenanceStub(channel)

    def call(request: ListHoldingsRequest) -> Any:
        return stub.ListHoldings(request, timeout=_CALL_SECONDS, metadata=(NO_RECEIVE_LIMIT,))

    response = await call_with_retry(call, ListHoldingsRequest(node_id=node_id))
    found = list(response.holdings)
    if any(holding.kind == Holding.QUORUM for holding in found):
        found += await _find_uploads(channel, node_id)
    return found


async def wait_for_copies(channel: aio.Channel, node_id: str) -> list[Holding]:
    """Wait briefly for copies of a manager's uploads, and return those that still lack one."""
    deadline = time.monotonic() + _PATIENCE_SECONDS
    while True:
        found = [item for item in await _find_uploads(channel, node_id) if item.blocks]
        if not found or time.monotonic() > deadline:
            return found
        await asyncio.sleep(_POLL_SECONDS)


async def check_demotion(channel: aio.Channel, node_id: str) -> None:
    """Raise FailedPreconditionError if this manager keeps the only copy of a needed upload."""
    if found := await wait_for_copies(channel, node_id):
        raise FailedPreconditionError(f"it has {found[0].description}; {found[0].remedy}")


async def _find_uploads(channel: aio.Channel, node_id: str) -> list[Holding]:
    """Return the uploads that no other manager has. An unreachable manager may have them."""
    found = []
    for upload in await list_uploads(channel):
        state = next((copy.state for copy in upload.copies if copy.node_id == node_id), None)
        is_elsewhere = any(copy.node_id != node_id for copy in upload_copies.holders(upload))
        if is_elsewhere or state not in (UploadCopy.STORED, UploadCopy.UNREACHABLE):
            continue
        holding = Holding(kind=Holding.UPLOAD, name=upload.name)
        holding.description = f"the only copy of {upload_copies.title(upload)}"
        holding.recovery = "deploy the same files again"
        if len(upload.copies) > 1:  # The leader itself refuses to demote the last manager.
            holding.description += f" ({upload_copies.describe_problems(upload)})"
            holding.remedy = "wait until `swarmctl upload ls` shows another copy"
            holding.blocks = state == UploadCopy.STORED
        found.append(holding)
    return found


def describe(heading: str, found: Iterable[Holding], *, is_lost: bool = False) -> str:
    """List the holdings, each with how to move it or, if it is lost, how to recover."""
    lines = [f"{heading}:"]
    for holding in found:
        advice = holding.recovery if is_lost else holding.remedy
        lines += [f"  {holding.description}", *([f"    {advice}"] if advice else [])]
    return "\n".join(lines)

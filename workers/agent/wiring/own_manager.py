"""The agent's calls to the manager on its own node."""

from pathlib import Path
from random import Random
from typing import Any, Final

from grpc import aio

from swarmd.api.protos.artifacts_pb2 import SpaceRequest
from swarmd.api.protos.artifacts_pb2_grpc import ArtifactsStub
from swarmd.api.protos.local_store_pb2 import GetOwnPayloadsRequest
from swarmd.api.protos.local_store_pb2_grpc import LocalStoreStub
from swarmd.common.backoff import Backoff
from swarmd.common.clock import Clock
from swarmd.common.logs import fields, get_logger
from swarmd.errors import SwarmError
from swarmd.rpc.channel import dial_control
from swarmd.rpc.errors import from_rpc_error
from workers.agent.common.reclaimer import Shortage
from workers.agent.tasks.task_set import TaskSet

log = get_logger(__name__)
_CALL_SECONDS: Final = 60.0


async def fetch_payloads(control: Path, task_set: TaskSet, clock: Clock, rng: Random) -> None:
    """Supply the tasks that resume without a quorum, until done or a session takes over."""
    backoff = Backoff(0.5, 10.0, rng)
    task_set.restarts.expects_payloads = True
    await clock.sleep(backoff.next())
    while not task_set.contact.has_connected and (ids := task_set.missing_payloads()):
        try:
            async with await dial_control(control) as channel:
                stub: Any = LocalStoreStub(channel)
                request = GetOwnPayloadsRequest(ids=ids)
                response = await stub.GetOwnPayloads(request, timeout=_CALL_SECONDS)
        except (aio.AioRpcError, SwarmError, OSError) as error:
            log.debug("no secrets from this node's manager yet", extra=fields(reason=error))
        else:
            task_set.add_payloads(response.secrets, response.configs)
        await clock.sleep(backoff.next())
    task_set.restarts.expects_payloads = False


async def free_uploads(control: Path, shortage: Shortage) -> None:
    """Have the manager delete old uploads, or raise SwarmError."""
    try:
        async with await dial_control(control) as channel:
            stub: Any = ArtifactsStub(channel)
            await stub.FreeUploads(SpaceRequest(bytes=shortage.needed.bytes), timeout=_CALL_SECONDS)
    except aio.AioRpcError as error:
        raise from_rpc_error(error) from error

"""Demote this manager before it leaves, so that the others keep their quorum."""

import asyncio
import time
from pathlib import Path
from typing import Any, Final

import grpc

from swarmd import api
from swarmd.api.protos.control_pb2_grpc import ControlStub
from swarmd.cli.node_report import NodeReport
from swarmd.concurrency import time_limit
from swarmd.errors import SwarmError, UnavailableError
from swarmd.rpc.channel import dial_control
from swarmd.rpc.updates import update_object
from swarmd.rpc.uploads import check_demotion
from swarmd.state.state_dir import StateDir

_CALL_SECONDS: Final = 25.0
_POLL_SECONDS: Final = 0.2


def step_down(state_dir: StateDir, node_id: str, deadline: float, *, force: bool) -> None:
    """Demote this node and wait until it is a worker, or raise UnavailableError.

    With `force`, demote it even if it has the only copy of an upload.
    """
    report = NodeReport.read(state_dir)
    if not report.pid:
        raise UnavailableError("cannot demote this manager: swarmd is not running")
    try:
        asyncio.run(_request_demotion(Path(report.facts["control_api"]), node_id, force=force))
    except (grpc.RpcError, SwarmError, OSError, TimeoutError) as error:
        reason = error.details() if isinstance(error, grpc.aio.AioRpcError) else error
        raise UnavailableError(f"cannot demote this manager: {reason}") from error
    while NodeReport.read(state_dir).facts.get("role") != "worker":
        if time.monotonic() > deadline:
            raise UnavailableError("demotion timed out: see `swarmctl node ls` and `swarmd logs`")
        time.sleep(_POLL_SECONDS)


async def _request_demotion(path: Path, node_id: str, *, force: bool) -> None:
    async with time_limit(_CALL_SECONDS), await dial_control(path) as channel:
        control: Any = ControlStub(channel)

        async def call(method: str, message: Any) -> Any:
            return await getattr(control, method)(message)

        if not force:
            await check_demotion(channel, node_id)
        node = (await control.GetNode(api.GetNodeRequest(node_id=node_id))).node
        request = api.UpdateNodeRequest(spec=node.spec)
        request.spec.desired_role = api.NodeRole.WORKER
        await update_object(call, node, request)

"""Read the states of the programs that belong on this node."""

import asyncio
import base64
import contextlib
import json
from collections.abc import Sequence
from dataclasses import asdict
from functools import partial
from typing import Any, Final

import grpc

from swarmd.api import services
from swarmd.api.display import absences
from swarmd.api.protos.pages_pb2_grpc import PagesStub
from swarmd.api.protos.states_pb2 import ListStatesRequest, ListStatesResponse, ServiceState
from swarmd.cli.node_report import NodeReport
from swarmd.concurrency import time_limit
from swarmd.errors import SwarmError
from swarmd.rpc.channel import dial_control
from swarmd.rpc.lists import read_list
from swarmd.rpc.states import read_states

_API_SECONDS: Final = 3.0


def read(report: NodeReport, *, has_manager: bool) -> Sequence[ServiceState]:
    """Query the local manager, or else use the agent's report, which lacks unassigned tasks."""
    if has_manager:
        with contextlib.suppress(SwarmError, grpc.RpcError, TimeoutError):
            return asyncio.run(_query(report.facts["control_api"], report.facts["node_id"]))
    encoded = report.fact("agent", "states") if report.alive else ""
    return ListStatesResponse.FromString(base64.b64decode(encoded)).states


async def _query(path: str, node_id: str) -> list[ServiceState]:
    async with time_limit(_API_SECONDS), await dial_control(path) as channel:
        request = ListStatesRequest(node_id=node_id, max_replicas=services.MAX_TASKS)
        return await read_states(
            channel, partial(read_list, PagesStub(channel), filters={}), request
        )


def list_absences(report: NodeReport, states: Sequence[ServiceState]) -> dict[str, list[Any]]:
    """Return the fields `not_working` and `not_running` of `swarmd status --json`."""
    if report.alive and not (states or report.fact("agent", "states")):  # as from an agent of 0.5.0
        rows = json.loads(report.fact("agent", "not_running") or "[]")
        return {"not_working": rows, "not_running": rows}
    return {
        "not_working": list(map(asdict, absences.not_working(states))),
        "not_running": list(map(asdict, absences.not_running(states))),
    }

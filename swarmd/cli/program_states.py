"""Read the states of the programs that belong on this node."""

import asyncio
import contextlib
import json
from collections.abc import Sequence
from dataclasses import asdict
from functools import partial
from typing import Any, Final

import grpc
from google.protobuf.json_format import ParseDict

from swarmd import api
from swarmd.api import json_form, labels, services
from swarmd.api.display import absences
from swarmd.api.program_names import Names
from swarmd.api.protos.pages_pb2_grpc import PagesStub
from swarmd.api.protos.states_pb2 import ListStatesRequest, ServiceState
from swarmd.api.replicas.state import WORKING
from swarmd.cli.node_report import NodeReport
from swarmd.concurrency import time_limit
from swarmd.errors import SwarmError, UnknownNameError
from swarmd.rpc.channel import dial_control
from swarmd.rpc.lists import read_list
from swarmd.rpc.states import read_states

_API_SECONDS: Final = 3.0


def read(report: NodeReport, *, has_manager: bool) -> Sequence[ServiceState]:
    """Query the local manager, or else use the agent's report, which lacks unassigned tasks."""
    if has_manager and not report.is_unsupervised:
        with contextlib.suppress(SwarmError, grpc.RpcError, TimeoutError):
            return asyncio.run(_query(report.facts["control_api"], report.facts["node_id"]))
    programs = json.loads(report.fact("agent", "programs") or "[]") if report.alive else []
    return [
        ParseDict(item["state"], ServiceState(), ignore_unknown_fields=True) for item in programs
    ]


async def _query(path: str, node_id: str) -> list[ServiceState]:
    async with time_limit(_API_SECONDS), await dial_control(path) as channel:
        request = ListStatesRequest(node_id=node_id, max_replicas=services.MAX_TASKS)
        return await read_states(
            channel, partial(read_list, PagesStub(channel), filters={}), request
        )


def list_absences(report: NodeReport, states: Sequence[ServiceState]) -> dict[str, list[Any]]:
    """Return the fields `not_working` and `not_running` of `swarmd status --json`."""
    if report.alive and not (
        states or report.fact("agent", "programs")
    ):  # as from an agent of 0.5.0
        rows = json.loads(report.fact("agent", "not_running") or "[]")
        return {"not_working": rows, "not_running": rows}
    return {
        "not_working": list(map(asdict, absences.not_working(states))),
        "not_running": list(map(asdict, absences.not_running(states))),
    }


def to_programs(facts: dict[str, Any], states: Sequence[ServiceState]) -> list[dict[str, Any]]:
    """Return Program messages for the states, and for what else supervisord and the agent list."""
    found = {
        row["name"]: {
            "state": "running"
            if row["running"]
            else "failed"
            if row["last_failure"]
            else "stopped",
            "running": row["running"],
            "desired": row["wanted"],
            "restarts": row["restarts"],
            "reason": (row["last_failure"] or {}).get("said", ""),
            "has_problem": bool(row["last_failure"]) and not row["running"],
        }
        for row in facts["services"]
    }
    for row in facts["not_working"]:
        found.setdefault(row["service"], {}).update(
            state=row["state"], reason=row["reason"], has_problem=row["state"] not in WORKING
        )
    found |= {state.name: json_form.encode(state) for state in states}
    return [
        {
            "state": state | {"name": name, "service_id": name},
            "is_down": bool(state.get("has_problem")),
        }
        for name, state in found.items()
    ]


def select(programs: Sequence[dict[str, Any]], names: Sequence[str]) -> dict[str, Any] | None:
    """Return the response to ListPrograms for these names, or None if it needs a manager."""
    by_id, members = {item["state"]["service_id"]: item for item in programs}, []
    for key, item in by_id.items():
        members.append(service := api.Service(id=key))
        service.spec.annotations.name = item["state"]["name"]
        service.spec.annotations.labels[labels.STACK] = item.get("stack", "")
    try:
        matches = list(map(Names(members).resolve, names))
    except UnknownNameError:
        return None
    if any(match.replica for match in matches):
        return None
    return {
        "programs": list(
            {item.id: by_id[item.id] for m in matches for item in m.services}.values()
        ),
        "targets": [
            {"is_stack": match.is_stack, "service_ids": [item.id for item in match.services]}
            for match in matches
        ],
    }

"""List the programs that belong on this node and are not running."""

import asyncio
import contextlib
import json
from dataclasses import asdict
from typing import Any, Final

import grpc

from swarmd.api.lifecycle import dependencies
from swarmd.api.lifecycle.absences import Absence, ClusterView
from swarmd.api.protos.pages_pb2_grpc import PagesStub
from swarmd.cli.node_report import NodeReport
from swarmd.concurrency import time_limit
from swarmd.errors import SwarmError
from swarmd.rpc.channel import dial_control
from swarmd.rpc.lists import read_list

_API_SECONDS: Final = 3.0


def list_not_running(report: NodeReport, *, has_manager: bool) -> list[dict[str, Any]]:
    """Query the local manager, or else use the agent's report, which lacks unassigned tasks."""
    if has_manager:
        with contextlib.suppress(SwarmError, grpc.RpcError, TimeoutError, LookupError):
            query = _query(report.facts["control_api"], report.facts["node_id"])
            return [asdict(absence) for absence in asyncio.run(query)]
    return list(json.loads(report.fact("agent", "not_running") or "[]")) if report.alive else []


async def _query(path: str, node_id: str) -> list[Absence]:
    async with time_limit(_API_SECONDS), await dial_control(path) as channel:
        pages = PagesStub(channel)
        nodes = {node.id: node for node in await read_list(pages, "node", {})}
        services = await read_list(pages, "service", {})
        by_name = {service.spec.annotations.name: service for service in services}
        view = ClusterView(nodes[node_id], len(nodes) == 1, by_name)
        if view.is_only_node:
            return sorted(view.absences(await read_list(pages, "task", {})))
        ids = {task.service_id for task in await read_list(pages, "task", {"node_ids": [node_id]})}
        local = [service for service in services if service.id in ids or view.is_tied_here(service)]
        required = {name for service in local for name in dependencies.read(service.spec)}
        local += [by_name[name] for name in required & by_name.keys()]
        filters = {"service_ids": sorted({service.id for service in local})}
        return sorted(view.absences(await read_list(pages, "task", filters))) if local else []

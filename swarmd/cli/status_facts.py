"""Collect the facts of `swarmd status --json` and `--all`.

The sources are the node's report file, /proc, supervisord and the control API. Any of them may be
unavailable.
"""

import asyncio
import contextlib
import time
from collections.abc import AsyncIterator, Sequence
from dataclasses import asdict
from pathlib import Path
from typing import Any, Final

import grpc
from google.protobuf.json_format import ParseDict

from swarmd import api
from swarmd.api.enums import enum_name
from swarmd.api.protos import states_pb2
from swarmd.api.protos.condition_pb2 import GetConditionRequest
from swarmd.api.protos.condition_pb2_grpc import ConditionStub
from swarmd.api.protos.control_pb2_grpc import ControlStub
from swarmd.api.protos.governor_pb2 import ListBreakersRequest
from swarmd.api.protos.governor_pb2_grpc import GovernorStub
from swarmd.cli import local_tasks, local_view
from swarmd.cli import supervisord as sv
from swarmd.cli.local_tasks import LocalTask
from swarmd.cli.node_report import NodeReport
from swarmd.cli.node_state import NodeState
from swarmd.cli.systemd import UNIT, find_unit
from swarmd.common.concurrency import time_limit
from swarmd.ctl.daily.status import Answer
from swarmd.ctl.json_messages import ServiceState
from swarmd.errors import SwarmError, UnavailableError
from swarmd.features.nginx_program import find_listening_master
from swarmd.features.task_usage import Usage, UsageReader
from swarmd.rpc.control_socket import dial_control
from swarmd.rules.display import absences
from swarmd.rules.lifecycle import breakers
from swarmd.state.state_dir import StateDir

_API_SECONDS: Final = 2.0
_MAX_BREAKERS: Final = 10
_CPU_SECONDS: Final = 0.1


def gather(
    report: NodeReport, state_dir: StateDir, node: NodeState, answer: Answer
) -> dict[str, Any]:
    """Collect the facts of a node. Those about its programs come from the answer."""
    facts, stall = report.facts, node.is_stalled
    processes = [_parent_process(report), *facts.get("processes", [])] if report.alive else []
    supervisords = [] if stall else list(sv.supervisords(state_dir))
    tasks = [] if stall else local_tasks.read(state_dir)
    usage = _measure([process["pid"] for process in processes], tasks)
    quorum: dict[str, str] = next(
        (process["facts"] for process in processes if process["name"] == "etcd"), {}
    )
    unit = find_unit(state_dir)
    nginx = None if stall else find_listening_master(state_dir.volatile.nginx)
    states = answer.local_states
    return {
        "state": node.state,
        "reason": node.reason,
        "warnings": [
            warning for warning in (*report.errors, *report.warnings) if warning not in node.reason
        ],
        "problems": report.problems,
        "local_restarts": int(_agent_fact("local_restarts", processes) or 0),
        "unit": unit and {"name": UNIT, "state": unit.active_state, "enabled": unit.enabled},
        "node": {
            "id": facts.get("node_id", ""),
            "cluster_id": facts.get("cluster_id", ""),
            "role": facts.get("role", ""),
            **_leadership(facts if report.alive else {}),
        },
        "quorum": quorum,
        "networks": _agent_fact("networks", processes),
        "ports": _agent_fact("ports", processes),
        "exposed": _agent_fact("exposed", processes),
        "proxy": nginx and {"pid": nginx.pid},
        "control_api": facts.get("control_api", ""),
        "state_dir": str(state_dir.root),
        "versions": _versions(facts, processes, supervisords) if report.alive else {},
        "services": _services(states, tasks, usage, state_dir),
        **_list_absences(states),
        "processes": [_process_row(process, usage) for process in processes],
        "tasks": [_task_row(task, usage) for task in tasks],
    }


def _agent_fact(fact: str, processes: list[dict[str, Any]]) -> str:
    """Return a status value reported by the agent, or "" if there is none."""
    values = (process["facts"].get(fact, "") for process in processes if process["name"] == "agent")
    return str(next(values, ""))


def _versions(
    facts: dict[str, Any], processes: list[dict[str, Any]], supervisords: list[sv.Supervisord]
) -> dict[str, str]:
    """Return the running version of each process and of the supervisord plugin."""
    workers = {
        process["name"]: process.get("version", "") for process in processes if process["pid"]
    }
    versions = {**workers, "swarmd": str(facts.get("version", ""))}
    for supervisord in supervisords:
        with contextlib.suppress(UnavailableError):
            versions["supervisord's plugin"] = supervisord.plugin_version()
    return versions


def _services(
    states: Sequence[ServiceState],
    tasks: list[LocalTask],
    usage: dict[int, tuple[float, int]],
    state_dir: StateDir,
) -> list[dict[str, Any]]:
    """Return the documented form of the states, with the resources that their processes use."""
    rows, by_service = [], local_tasks.by_service(tasks)
    for state in sorted(states, key=lambda state: state.name):
        if not ((own := by_service[state.name]) or state.desired):
            continue
        samples = [usage[task.pid] for task in own if task.pid in usage]
        rows.append(
            {
                "name": state.name,
                "running": state.running,
                "wanted": state.desired,
                "restarts": state.restarts,
                "oom_kills": sum(task.oom_kills for task in own),
                "cpu_percent": round(sum(cpu for cpu, _ in samples), 1) if samples else None,
                "memory_bytes": sum(memory for _, memory in samples) if samples else None,
                "last_failure": _last_failure(state, own, state_dir),
            }
        )
    return rows


def _last_failure(
    state: ServiceState, tasks: list[LocalTask], state_dir: StateDir
) -> dict[str, Any] | None:
    last = state.last_failure
    if not last.exit_code:
        return None
    said = local_view.last_line(state_dir.tasks / last.task_id)
    failure = {"task": last.task_id, "exit_code": last.exit_code, "at": last.at, "said": said}
    if cause := next((task.cause for task in tasks if task.id == last.task_id), ""):
        failure["cause"] = cause
    return failure


def _list_absences(states: Sequence[ServiceState]) -> dict[str, list[Any]]:
    parsed = [
        ParseDict(state.fields, states_pb2.ServiceState(), ignore_unknown_fields=True)
        for state in states
    ]
    return {
        "not_working": list(map(asdict, absences.not_working(parsed))),
        "not_running": list(map(asdict, absences.not_running(parsed))),
    }


def _parent_process(report: NodeReport) -> dict[str, Any]:
    since = report.facts.get("started")
    return {"name": "swarmd", "state": "RUNNING", "pid": report.pid, "since": since, "restarts": 0}


def _process_row(process: dict[str, Any], usage: dict[int, tuple[float, int]]) -> dict[str, Any]:
    cpu, memory = usage.get(process["pid"], (None, None))
    is_running = process["state"] in ("RUNNING", "STARTING", "STOPPING") and process.get("since")
    return {
        "name": process["name"],
        "state": process["state"],
        "pid": process["pid"] or None,
        "uptime_seconds": round(time.time() - process["since"], 1) if is_running else None,
        "restarts": process.get("restarts", 0),
        "cpu_percent": cpu,
        "memory_bytes": memory,
        "reason": process.get("reason") or "",
    }


def _task_row(task: LocalTask, usage: dict[int, tuple[float, int]]) -> dict[str, Any]:
    name = f"{task.slot}.{task.id}" if task.id else task.slot
    process = {
        "name": f"{task.service}:{name}",
        "state": task.state,
        "pid": task.pid,
        "since": task.started_at or None,
        "reason": task.description,
    }
    details = {"id": task.id, "task": task.label, "ended": task.ended}
    return {**_process_row(process, usage), **details, "exit_code": task.exit_code}


def _measure(pids: list[int], tasks: list[LocalTask]) -> dict[int, tuple[float, int]]:
    """Sample CPU usage (percent of one core) and memory by PID, as `swarmctl stats` does."""

    def read() -> dict[int, Usage | None]:
        reader = UsageReader()
        own = {pid: reader.read(pid, "") for pid in pids if pid}
        return own | {task.pid: reader.read(task.pid, task.id) for task in tasks if task.pid}

    before = read()
    time.sleep(_CPU_SECONDS if before else 0)
    return {
        pid: (
            round(
                100
                * max(0.0, new.cpu_seconds - old.cpu_seconds)
                / (new.measured_at - old.measured_at),
                1,
            ),
            new.memory_bytes,
        )
        for pid, new in read().items()
        if new and (old := before[pid])
    }


def _leadership(facts: dict[str, Any]) -> dict[str, Any]:
    """Return the fields that come from the manager. On failure, `manager` contains the error."""
    path = facts.get("control_api")
    if not path or facts.get("role") != "manager":
        return {}
    try:
        node, suspended, warnings = asyncio.run(
            _query_manager(Path(path), facts.get("node_id", ""))
        )
    except (SwarmError, grpc.RpcError, TimeoutError) as error:
        reason = error.details() if isinstance(error, grpc.aio.AioRpcError) else str(error)
        timed_out = f"timed out after {_API_SECONDS:g} s"
        return {"leader": None, "manager": f"not responding: {reason or timed_out}"}
    return {
        "hostname": node.description.hostname,
        "leader": node.manager_status.leader,
        "availability": enum_name(api.NodeSpec.Availability, node.spec.availability).lower(),
        "held": suspended,
        "warnings": warnings,
    }


async def _query_manager(path: Path, node_id: str) -> tuple[api.Node, list[str], list[str]]:
    """Return this node's object, the open circuit breakers and the cluster's warnings."""
    async with time_limit(_API_SECONDS), await dial_control(path) as channel:
        control: Any = ControlStub(channel)
        node = (await control.GetNode(api.GetNodeRequest(node_id=node_id))).node
        suspended = [line async for line in _describe_breakers(channel, control)]
        return node, suspended, await _warnings(channel, node_id)


async def _warnings(channel: grpc.aio.Channel, node_id: str) -> list[str]:
    condition: Any = ConditionStub(channel)
    response = await condition.GetCondition(GetConditionRequest(node_ids=[node_id]))
    return [f"{warning.sentence}: `{warning.command}`" for warning in response.warnings]


async def _describe_breakers(channel: grpc.aio.Channel, control: Any) -> AsyncIterator[str]:
    governor: Any = GovernorStub(channel)
    reply = await governor.ListBreakers(ListBreakersRequest())
    for breaker in reply.breakers[:_MAX_BREAKERS]:
        service = (await control.GetService(api.GetServiceRequest(service_id=breaker.id))).service
        yield f"{service.spec.annotations.name} is {breakers.describe(breaker, time.time())}"
    if len(reply.breakers) > _MAX_BREAKERS:
        yield f"and {len(reply.breakers) - _MAX_BREAKERS} more services"

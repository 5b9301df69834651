"""Collect the facts of `swarmd status --json` and `--all`.

The sources are the node's report file, /proc, supervisord and the control API. Any of them may be
unavailable.
"""

import asyncio
import contextlib
import json
import time
from collections import Counter
from collections.abc import AsyncIterator, Sequence
from pathlib import Path
from typing import Any, Final

import grpc

from swarmd import api
from swarmd.api.enums import enum_name
from swarmd.api.lifecycle import breakers
from swarmd.api.protos.condition_pb2 import GetConditionRequest
from swarmd.api.protos.condition_pb2_grpc import ConditionStub
from swarmd.api.protos.control_pb2_grpc import ControlStub
from swarmd.api.protos.governor_pb2 import ListBreakersRequest
from swarmd.api.protos.governor_pb2_grpc import GovernorStub
from swarmd.api.protos.states_pb2 import ServiceState
from swarmd.api.replicas.state import State
from swarmd.cli import program_states
from swarmd.cli import supervisord as sv
from swarmd.cli.local_tasks import LocalTask, summarize_services
from swarmd.cli.node_report import NodeReport
from swarmd.cli.node_state import last_line, stall_error
from swarmd.cli.systemd import UNIT, find_unit
from swarmd.concurrency import time_limit
from swarmd.errors import SwarmError, UnavailableError
from swarmd.rpc.channel import dial_control
from swarmd.state.state_dir import StateDir
from swarmd.system.nginx_program import find_listening_master
from swarmd.system.task_usage import Usage, UsageReader

_API_SECONDS: Final = 2.0
_MAX_BREAKERS: Final = 10
_CPU_SECONDS: Final = 0.1


def read_programs(report: NodeReport, state_dir: StateDir) -> list[dict[str, Any]]:
    """Return the programs of a node that is stopped or older than 0.6.0."""
    facts = gather(report, state_dir, "", "")
    states = program_states.read(report, has_manager="hostname" in facts["node"])
    return program_states.to_programs(facts, states)


def gather(report: NodeReport, state_dir: StateDir, state: str, reason: str) -> dict[str, Any]:
    """Collect the facts of a node that has this state."""
    facts = report.facts
    processes = [_parent_process(report), *facts.get("processes", [])] if report.alive else []
    stall = state != "ready" and stall_error(state_dir)
    supervisords = [] if stall else list(sv.supervisords(state_dir))
    tasks = [task for supervisord in supervisords for task in _local_tasks(supervisord)]
    usage = _measure([process["pid"] for process in processes], tasks)
    quorum: dict[str, str] = next(
        (process["facts"] for process in processes if process["name"] == "etcd"), {}
    )
    unit = find_unit(state_dir)
    nginx = None if stall else find_listening_master(state_dir.volatile.nginx)
    leadership = _leadership(facts if report.alive else {})
    states = program_states.read(report, has_manager="hostname" in leadership)
    absent = program_states.list_absences(report, states)
    services = _services(tasks, usage, processes, absent["not_running"])
    _add_failures(services, states, state_dir)
    return {
        "state": state,
        "reason": reason,
        "warnings": [
            warning for warning in (*report.errors, *report.warnings) if warning not in reason
        ],
        "problems": report.problems,
        "local_restarts": int(_agent_fact("local_restarts", processes) or 0),
        "unit": unit and {"name": UNIT, "state": unit.active_state, "enabled": unit.enabled},
        "node": {
            "id": facts.get("node_id", ""),
            "cluster_id": facts.get("cluster_id", ""),
            "role": facts.get("role", ""),
            **leadership,
        },
        "quorum": quorum,
        "networks": _agent_fact("networks", processes),
        "ports": _agent_fact("ports", processes),
        "exposed": _agent_fact("exposed", processes),
        "proxy": nginx and {"pid": nginx.pid},
        "control_api": facts.get("control_api", ""),
        "state_dir": str(state_dir.root),
        "versions": _versions(facts, processes, supervisords) if report.alive else {},
        "services": services,
        **absent,
        "processes": [_process_row(process, usage) for process in processes],
        "tasks": [_task_row(task, usage) for task in tasks],
    }


def _local_tasks(supervisord: sv.Supervisord) -> list[LocalTask]:
    tasks = [LocalTask.from_process_info(info) for info in supervisord.tasks()]
    details = supervisord.task_details()
    return [task.with_details(details.get(task.id, {})) for task in tasks]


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
            versions["supervisord's plugin"], _ = supervisord.plugin()
    return versions


def _services(
    tasks: list[LocalTask],
    usage: dict[int, tuple[float, int]],
    processes: list[dict[str, Any]],
    not_running: list[dict[str, Any]],
) -> list[dict[str, Any]]:
    impaired = (_agent_fact("impaired", processes) or "").split()
    rows = summarize_services(
        [task for task in tasks if task.id],
        usage,
        json.loads(_agent_fact("replicas", processes) or "{}"),
        impaired,
    )
    # supervisord has only the last few tasks of a replica. Agents before 0.5.0 report no count.
    restarts = json.loads(_agent_fact("restarts", processes) or "null")
    missing = Counter(
        entry["service"] for entry in not_running if entry["state"] in (State.FAILED, State.PENDING)
    )
    for row in rows:
        row["wanted"] = max(row["wanted"], row["running"] + missing[row["name"]])
        if restarts is not None:
            row["restarts"] = restarts.get(row["name"], 0)
    return rows


def _add_failures(
    rows: list[dict[str, Any]], states: Sequence[ServiceState], state_dir: StateDir
) -> None:
    """Use the states' restarts and failures. Those from supervisord remain for a stopped node."""
    by_name = {state.name: state for state in states}
    for row in rows:
        if state := by_name.get(row["name"]):
            row["restarts"], last = state.restarts, state.last_failure
            if last.exit_code and last.task_id != (row["last_failure"] or {}).get("task"):
                row["last_failure"] = {
                    "task": last.task_id,
                    "exit_code": last.exit_code,
                    "at": last.at,
                }
        if failure := row["last_failure"]:
            failure["said"] = last_line(state_dir.tasks / failure["task"])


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
        own = {pid: reader.read(pid, "", alone=True) for pid in pids if pid}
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
    try:
        response = await condition.GetCondition(GetConditionRequest(node_ids=[node_id]))
    except grpc.aio.AioRpcError as error:
        if error.code() is grpc.StatusCode.UNIMPLEMENTED:  # its manager, or the leader, is older
            return []
        raise
    return [f"{warning.sentence}: `{warning.command}`" for warning in response.warnings]


async def _describe_breakers(channel: grpc.aio.Channel, control: Any) -> AsyncIterator[str]:
    governor: Any = GovernorStub(channel)
    reply = await governor.ListBreakers(ListBreakersRequest())
    for breaker in reply.breakers[:_MAX_BREAKERS]:
        service = (await control.GetService(api.GetServiceRequest(service_id=breaker.id))).service
        yield f"{service.spec.annotations.name} is {breakers.describe(breaker, time.time())}"
    if len(reply.breakers) > _MAX_BREAKERS:
        yield f"and {len(reply.breakers) - _MAX_BREAKERS} more services"

"""swarmd status: what runs on this node, in what state, as a table or JSON.

It asks several sources: the parent's report in the state directory, psutil for each process,
supervisord for the tasks, the control API for leadership. Any of them may be down.
"""

import asyncio
import contextlib
import errno
import json
import os
import tempfile
import time
import xmlrpc.client
from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any, Final

import click
import grpc
import psutil

from swarmd import api
from swarmd.api import breakers
from swarmd.api.enums import enum_name
from swarmd.api.protos.condition_pb2 import GetConditionRequest
from swarmd.api.protos.condition_pb2_grpc import ConditionStub
from swarmd.api.protos.control_pb2_grpc import ControlStub
from swarmd.api.protos.governor_pb2 import ListBreakersRequest
from swarmd.api.protos.governor_pb2_grpc import GovernorStub
from swarmd.cli import status_page
from swarmd.cli import supervisord as sv
from swarmd.cli.local_tasks import LocalTask, last_line, summarize_services
from swarmd.cli.node_report import NodeReport, describe_stale_node
from swarmd.cli.options import CONFIG_OPTION, STATE_DIR_OPTION
from swarmd.cli.systemd import UNIT, find_unit
from swarmd.clock import time_limit
from swarmd.errors import ExitStatus, SwarmError, UnavailableError
from swarmd.rpc.channel import dial_control
from swarmd.state.state_dir import StateDir, supervisord_socket

_API_SECONDS: Final = 2.0
_MOST_HELD: Final = 10
_NO_QUORUM: Final = "no quorum: more than half of the managers have to run and reach each other"
_CPU_SECONDS: Final = 0.1
_WATCH_SECONDS: Final = 1.0
_PROBE_BYTES: Final = 1 << 20
_FIRST_VERSION: Final = "0.1.0"  # its plugin has no getPlugin
_KILLED: Final = "it was killed, or its host went down; `swarmd start` has it back, tasks and all"


@click.command(short_help="Show the node, its services, processes and tasks.")
@CONFIG_OPTION
@STATE_DIR_OPTION
@click.option("--json", "as_json", is_flag=True, help="Print one JSON object.")
@click.option("--watch", is_flag=True, help="Refresh it each second, until Ctrl+C.")
@click.option("--all", "ended", is_flag=True, help="Show tasks that ended too.")
def status(config: Path | None, state_dir: Path, as_json: bool, watch: bool, ended: bool) -> None:  # noqa: ARG001
    """Show the node, the services that have tasks on it, its processes and its tasks.

    Exit status: 0 ready, 3 stopped, 4 running but not ready.
    """
    place = StateDir(state_dir)
    try:
        if watch and not as_json:
            status_page.watch(lambda: gather(place), _WATCH_SECONDS, ended=ended)
        facts = gather(place)
        while watch:
            click.echo(json.dumps(facts))
            time.sleep(_WATCH_SECONDS)
            facts = gather(place)
    except KeyboardInterrupt:
        raise SystemExit(ExitStatus.INTERRUPTED) from None
    if as_json:
        click.echo(json.dumps(facts, indent=2))
    else:
        status_page.show(facts, ended=ended)
    raise SystemExit(exit_status(facts["state"]))


def exit_status(state: str) -> ExitStatus:
    """What `swarmd status` exits with."""
    known = {"ready": ExitStatus.CLEAN, "stopped": ExitStatus.STOPPED}
    return known.get(state, ExitStatus.DEGRADED)


def gather(place: StateDir) -> dict[str, Any]:
    """Everything that status shows; raises PermissionError for another user's state directory."""
    report = NodeReport.read(place)
    facts = report.facts
    processes = [_parent(report), *facts.get("processes", [])] if report.alive else []
    supervisords = list(sv.supervisords(place))
    tasks = [LocalTask.from_process_info(info) for one in supervisords for info in one.tasks()]
    measured = _measure([one["pid"] for one in processes], [task.pid for task in tasks])
    state, reason = _state(report, place)
    quorum: dict[str, str] = next((one["facts"] for one in processes if one["name"] == "etcd"), {})
    if state == "ready" and report.refused:
        state, reason = "degraded", report.refused
    if state == "ready" and quorum.get("quorum", "").startswith("none"):
        away = quorum.get("away", "")
        state, reason = "degraded", _NO_QUORUM + (f" ({away} cannot be reached)" if away else "")
    manager_error = report.fact("agent", "manager_error")
    if manager_error and facts.get("role") == "worker" and state in ("ready", "starting"):
        state, reason = "degraded" if state == "ready" else state, manager_error
    unit = find_unit(place)
    return {
        "state": state,
        "reason": reason,
        "warnings": [warning for warning in report.warnings if warning != reason],
        "local_restarts": int(_of_agent("local_restarts", processes) or 0),
        "unit": unit and {"name": UNIT, "state": unit.active_state, "enabled": unit.enabled},
        "node": {
            "id": facts.get("node_id", ""),
            "cluster_id": facts.get("cluster_id", ""),
            "role": facts.get("role", ""),
            **_leadership(facts if report.alive else {}),
        },
        "quorum": quorum,
        "networks": _of_agent("networks", processes),
        "ports": _of_agent("ports", processes),
        "control_api": facts.get("control_api", ""),
        "state_dir": str(place.root),
        "versions": _versions(facts, processes, supervisords) if report.alive else {},
        "services": _services(place, tasks, measured),
        "processes": [_row(one, measured) for one in processes],
        "tasks": [_task_row(one, measured) for one in tasks],
    }


def _state(report: NodeReport, place: StateDir) -> tuple[str, str]:
    """What the parent says of itself, and why where it is not ready."""
    if not report.alive:
        return "stopped", describe_stale_node(place) or _why_stopped(report.facts)
    if report.ready:
        wrong = _lost_supervisord(place) or _full_disk(place)
        return ("degraded", wrong) if wrong else ("ready", "")
    return report.facts.get("phase", "degraded"), report.facts.get("reason", "")


def _why_stopped(facts: dict[str, Any]) -> str:
    if not facts or facts.get("phase") == "stopped":
        return str(facts.get("reason", ""))
    return _KILLED


def _lost_supervisord(place: StateDir) -> str:
    """A supervisord whose socket was removed runs tasks that nobody can stop or replace."""
    pid, socket = sv.supervisord_pid(place), supervisord_socket(place.root)
    return sv.unreachable_message(pid, socket) if pid and not socket.exists() else ""


def _full_disk(place: StateDir) -> str:
    """What the node would answer to each change: it serves meanwhile, and says so to nobody."""
    written = (place.node_report.parent, place.store.parent, place.etcd)  # each may be a mount
    for directory in filter(Path.is_dir, written):
        try:
            with tempfile.TemporaryFile(dir=directory) as probe:
                os.posix_fallocate(probe.fileno(), 0, _PROBE_BYTES)
        except OSError as error:
            if error.errno in (errno.ENOSPC, errno.EDQUOT, errno.EROFS):
                return f"nothing can be written in {directory}: {error.strerror}"
    return ""


def _of_agent(fact: str, processes: list[dict[str, Any]]) -> str:
    """What the agent says of networks, `carried` or why this node carries none, and of published
    ports that are not open here; empty where it says nothing.
    """
    found = (one["facts"].get(fact, "") for one in processes if one["name"] == "agent")
    return str(next(found, ""))


def _versions(
    facts: dict[str, Any], processes: list[dict[str, Any]], supervisords: list[sv.Supervisord]
) -> dict[str, str]:
    """Of each process by name, and of the plugin that runs tasks: all as they were started."""
    workers = {one["name"]: one.get("version", "") for one in processes if one["pid"]}
    found = {**workers, "swarmd": str(facts.get("version", ""))}
    for one in supervisords:
        with contextlib.suppress(UnavailableError):
            try:
                found["supervisord's plugin"] = json.loads(one.call("swarmd.getPlugin"))["version"]
            except xmlrpc.client.Fault:
                found["supervisord's plugin"] = _FIRST_VERSION
    return found


def _services(
    place: StateDir, tasks: list[LocalTask], measured: dict[int, tuple[float, int]]
) -> list[dict[str, Any]]:
    rows = summarize_services([task for task in tasks if task.id], measured)
    for row in rows:
        if failure := row["last_failure"]:
            failure["said"] = last_line(place.tasks / failure["task"])
    return rows


def _parent(report: NodeReport) -> dict[str, Any]:
    since = report.facts.get("started")
    return {"name": "swarmd", "state": "RUNNING", "pid": report.pid, "since": since, "restarts": 0}


def _row(one: dict[str, Any], measured: dict[int, tuple[float, int]]) -> dict[str, Any]:
    cpu, memory = measured.get(one["pid"], (None, None))
    lives = one["state"] in ("RUNNING", "STARTING", "STOPPING") and one.get("since")
    return {
        "name": one["name"],
        "state": one["state"],
        "pid": one["pid"] or None,
        "uptime_seconds": round(time.time() - one["since"], 1) if lives else None,
        "restarts": one.get("restarts", 0),
        "cpu_percent": cpu,
        "memory_bytes": memory,
        "reason": one.get("reason") or "",
    }


def _task_row(task: LocalTask, measured: dict[int, tuple[float, int]]) -> dict[str, Any]:
    name = f"{task.slot}.{task.id}" if task.id else task.slot
    one = {
        "name": f"{task.service}:{name}",
        "state": task.state,
        "pid": task.pid,
        "since": task.started_at or None,
        "reason": task.description,
    }
    further = {"id": task.id, "task": task.label, "ended": task.ended}
    return {**_row(one, measured), **further, "exit_code": task.exit_code}


def _measure(pids: list[int], tasks: list[int]) -> dict[int, tuple[float, int]]:
    """CPU in percent of a core over a short while, and resident bytes, by process id.

    A task is often a shell that waits: what it started counts too.
    """
    trees = {pid: [pid] for pid in pids if pid} | _trees(tasks)
    each = _measure_each([pid for tree in trees.values() for pid in tree])
    found = {}
    for pid, tree in trees.items():
        if use := [each[one] for one in tree if one in each]:
            found[pid] = (sum(cpu for cpu, _ in use), sum(memory for _, memory in use))
    return found


def _trees(roots: list[int]) -> dict[int, list[int]]:
    """Each process with all that descend from it."""
    children: dict[int, list[int]] = {}
    for process in psutil.process_iter(["ppid"]) if any(roots) else ():
        children.setdefault(process.info["ppid"], []).append(process.pid)
    trees = {root: [root] for root in roots if root}
    for tree in trees.values():
        for pid in tree:  # the list grows during the loop
            tree.extend(children.get(pid, ()))
    return trees


def _measure_each(pids: list[int]) -> dict[int, tuple[float, int]]:
    processes = {}
    for pid in pids:
        try:
            processes[pid] = psutil.Process(pid)
            processes[pid].cpu_percent()
        except psutil.Error:
            processes.pop(pid, None)
    time.sleep(_CPU_SECONDS if processes else 0)
    found = {}
    for pid, process in processes.items():
        try:
            found[pid] = (process.cpu_percent(), process.memory_info().rss)
        except psutil.Error:
            continue  # it ended while we measured: its row says so next time
    return found


def _leadership(facts: dict[str, Any]) -> dict[str, Any]:
    """What only the manager knows; `manager` says why where it does not answer."""
    path = facts.get("control_api")
    if not path or facts.get("role") != "manager":
        return {}
    try:
        node, held, warnings = asyncio.run(_own_node(Path(path), facts.get("node_id", "")))
    except (SwarmError, grpc.RpcError, TimeoutError) as error:
        reason = error.details() if isinstance(error, grpc.aio.AioRpcError) else str(error)
        within = f"nothing within {_API_SECONDS:g} s"
        return {"leader": None, "manager": f"does not answer: {reason or within}"}
    return {
        "hostname": node.description.hostname,
        "leader": node.manager_status.leader,
        "availability": enum_name(api.NodeSpec.Availability, node.spec.availability).lower(),
        "held": held,
        "warnings": warnings,
    }


async def _own_node(path: Path, node_id: str) -> tuple[api.Node, list[str], list[str]]:
    """The node as its manager knows it; of the cluster, held services, and what else is wrong."""
    async with time_limit(_API_SECONDS), await dial_control(path) as channel:
        control: Any = ControlStub(channel)
        node = (await control.GetNode(api.GetNodeRequest(node_id=node_id))).node
        held = [line async for line in _held(channel, control)]
        return node, held, await _warnings(channel, node_id)


async def _warnings(channel: grpc.aio.Channel, node_id: str) -> list[str]:
    condition: Any = ConditionStub(channel)
    try:
        found = await condition.GetCondition(GetConditionRequest(node_ids=[node_id]))
    except grpc.aio.AioRpcError as error:
        if error.code() is grpc.StatusCode.UNIMPLEMENTED:  # its manager, or the leader, is older
            return []
        raise
    return [f"{one.sentence}: `{one.command}`" for one in found.warnings]


async def _held(channel: grpc.aio.Channel, control: Any) -> AsyncIterator[str]:
    governor: Any = GovernorStub(channel)
    reply = await governor.ListBreakers(ListBreakersRequest())
    for one in reply.breakers[:_MOST_HELD]:
        service = (await control.GetService(api.GetServiceRequest(service_id=one.id))).service
        yield f"{service.spec.annotations.name} is {breakers.describe(one, time.time())}"
    if len(reply.breakers) > _MOST_HELD:
        yield f"and {len(reply.breakers) - _MOST_HELD} more services"

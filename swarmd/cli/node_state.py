"""Decide whether the node is ready, with only the standard library."""

import contextlib
import os
import resource
import socket
from pathlib import Path
from typing import Any, Final, NamedTuple

from swarmd.cli.node_report import NodeReport, describe_stale_node
from swarmd.errors import ExitStatus
from swarmd.state import supervisords
from swarmd.state.state_dir import StateDir, supervisord_socket
from swarmd.system import disks

_NO_QUORUM: Final = "no quorum: more than half of the managers must be running and reachable"
_DISK_SECONDS: Final = 5.0
_KILLED: Final = "it was killed, or its host went down; `swarmd start` recovers it and its programs"
_MIN_FREE_DESCRIPTORS: Final = 8  # Starting a process needs several at once.
_STALL_SECONDS: Final = 5.0


class NodeState(NamedTuple):
    """A node's state, and the reason if it is not ready."""

    state: str
    reason: str = ""
    is_stalled: bool = False
    """Whether a supervisord does not respond."""
    is_blind: bool = False
    """Whether the node is running, but would not notice the end of a program."""


def check(report: NodeReport, state_dir: StateDir, *, is_thorough: bool = True) -> NodeState:
    """Return the node's state. Unless `is_thorough`, only faults that limit its view count."""
    if stall := stall_error(state_dir):
        return NodeState("degraded", stall, is_stalled=True, is_blind=True)
    if not report.alive:
        return NodeState("stopped", describe_stale_node(state_dir) or _stop_reason(report.facts))
    manager_error = ""
    if report.facts.get("role") == "worker":
        manager_error = report.fact("agent", "manager_error")
    if not report.ready:
        state, reason = report.facts.get("phase", "degraded"), report.facts.get("reason", "")
        if state == "starting" and manager_error:
            reason = manager_error
        return NodeState(state, reason, is_blind=not report.has_agent)
    if problem := _check_supervisord(report, state_dir):
        return NodeState("degraded", problem, is_blind=True)
    problem = _check_host(report, state_dir) if is_thorough else ""
    problem = problem or report.refused or _check_quorum(report) or manager_error
    return NodeState("degraded", problem) if problem else NodeState("ready")


def has_supervisord(state_dir: StateDir) -> bool:
    return any(path.exists() for path in supervisords.sockets(state_dir))


def exit_status(state: str) -> ExitStatus:
    """Return the exit status for a node state."""
    known = {"ready": ExitStatus.CLEAN, "stopped": ExitStatus.STOPPED}
    return known.get(state, ExitStatus.DEGRADED)


def _check_host(report: NodeReport, state_dir: StateDir) -> str:
    return (
        "; ".join(report.errors)
        or _check_control_socket(report)
        or _check_descriptors(report)
        or _check_disk(state_dir)
    )


def _check_quorum(report: NodeReport) -> str:
    if not report.lacks_quorum:
        return ""
    away = report.fact("etcd", "away")
    return f"{_NO_QUORUM} ({away} cannot be reached)" if away else _NO_QUORUM


def _stop_reason(facts: dict[str, Any]) -> str:
    if not facts or facts.get("phase") == "stopped":
        return str(facts.get("reason", ""))
    return _KILLED


def _check_supervisord(report: NodeReport, state_dir: StateDir) -> str:
    """Return an error if supervisord's socket was removed, so that tasks cannot be controlled."""
    if supervisord_socket(state_dir.root).exists() or not report.facts.get("supervisord"):
        return ""
    from swarmd.cli import supervisord as sv  # noqa: PLC0415 - loads supervisor

    pid = supervisords.find_pid(state_dir.root)
    return sv.unreachable_message(pid, supervisord_socket(state_dir.root)) if pid else ""


def _check_control_socket(report: NodeReport) -> str:
    path = report.facts.get("control_api")
    if report.facts.get("role") != "manager" or not path or Path(path).is_socket():
        return ""
    return (
        f"the control socket {path} is missing: swarmd creates it again once its directory is"
        " writable and no other file has its name"
    )


def _check_descriptors(report: NodeReport) -> str:
    """Return an error if a process cannot open files. The parent then cannot update its report."""
    parent: dict[str, Any] = {"name": "swarmd", "pid": report.pid}
    for process in (parent, *report.facts.get("processes", ())):
        if (pid := process["pid"]) and (limit := _exhausted_file_limit(pid)) is not None:
            return (
                f"{process['name']} (PID {pid}) has reached its limit of {limit} open files:"
                " raise the limit, for example with prlimit"
            )
    return ""


def _check_disk(state_dir: StateDir) -> str:
    """Return an error if the disk accepts no writes. The node only notices on a write."""
    directories = (state_dir.node_report.parent, state_dir.store.parent, state_dir.etcd)
    try:
        return disks.write_error_within(directories, _DISK_SECONDS)
    except TimeoutError:
        return f"the disk of {state_dir.root} did not complete a write in {_DISK_SECONDS:g} s"
    except OSError:
        return ""  # The host is out of processes or descriptors, which the agent reports.


def stall_error(state_dir: StateDir) -> str:
    """Return an error if a supervisord accepts connections but does not answer."""
    path = find_hung(state_dir)
    return supervisords.describe_hang(state_dir, f"{supervisords.UNIX}{path}") if path else ""


def find_hung(state_dir: StateDir, seconds: float = _STALL_SECONDS) -> Path | None:
    """Return the socket of a supervisord that accepts connections but does not answer in time."""
    for path in supervisords.sockets(state_dir):
        with socket.socket(socket.AF_UNIX) as probe, contextlib.suppress(OSError):
            probe.settimeout(min(seconds, _STALL_SECONDS))
            try:
                probe.connect(str(path))
                probe.sendall(b"GET /none HTTP/1.0\r\n\r\n")
                probe.recv(1)
            except (TimeoutError, BlockingIOError):
                return path
    return None


def _exhausted_file_limit(pid: int) -> int | None:
    """Return the process's limit of open files if it is known to have nearly reached it."""
    try:
        limit, _ = resource.prlimit(pid, resource.RLIMIT_NOFILE)
        used = sum(int(name) < limit for name in os.listdir(f"/proc/{pid}/fd"))  # noqa: PTH208
    except OSError:
        return None
    return limit if limit - used < _MIN_FREE_DESCRIPTORS else None

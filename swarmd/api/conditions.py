"""Typed access to the state that is stored as the text of a status.

Docker Engine passes unknown fields of a task on only as text, and tasks are stored with that text.
The strings in this module are therefore a wire format and must not change. No other module matches
on a status message.
"""

import re
from collections.abc import Callable
from enum import Enum
from functools import cached_property
from typing import Any, Final

from swarmd import api

_LOCAL_RESTARTS: Final = re.compile(r" ?\(local restarts: ([0-9]{1,9})\)")
_RESTART_NOTICE: Final = ": restart "
_BEFORE_OUTPUT: Final = re.compile(
    r"(?:health checks failed in a row|unhealthy container)(?=: )|(?=; (?:last status|output): )"
    r'|expanding (?:env "[^="]*|map entry "[^"]*")(?==)'  # a stored status can quote the value
)
_PREREQUISITES: Final = ("command", "dir", "user", "groups", "env-file", "path", "sandbox")


class _Condition(Enum):
    """A fact that is encoded as a template, in which each `{}` stands for a detail.

    Any text can follow, because other conditions are appended to a message.
    """

    def __init__(self, field: str, template: str, pattern: str = "") -> None:
        self._field, self._template = field, template
        self._pattern = pattern or "(.*)".join(map(re.escape, template.split("{}")))

    @cached_property
    def _match(self) -> Callable[[str], re.Match[str] | None]:
        return re.compile(self._pattern, re.DOTALL).match

    @property
    def prefix(self) -> str:
        """The text before the first detail."""
        return self._template.partition("{}")[0]

    def text(self, *details: object) -> str:
        """Return the message that encodes the condition."""
        return self._template.format(*details)

    def is_text(self, text: str) -> bool:
        """Return whether a message that is not part of a status encodes the condition."""
        return self._match(text) is not None

    def parse(self, text: str) -> tuple[str, ...] | None:
        """Return all details of a message, or None if it does not encode the condition."""
        match = self._match(text)
        return match.groups() if match else None

    def holds(self, status: Any) -> bool:
        return self._match(getattr(status, self._field)) is not None

    def detail(self, status: Any) -> str:
        """Return the last detail, or "" if the condition does not hold."""
        match = self._match(getattr(status, self._field))
        return match.groups()[-1] if match else ""


class TaskCondition(_Condition):
    """A fact in the error or message of a task's status."""

    PINNED = "err", "pinned to {}"
    """The task waits for the only node that may run it."""
    DATA_WAIT = "err", "pinned to its data, which {}; {}", r"pinned to its data, which ([^;]*)"
    """The form of PINNED for a directory that may be empty or outdated, with a remedy."""
    NODE_REMOVED = (
        "err",
        "pinned to the removed server {}; to run it on another one, {}",
        r"pinned to the removed server ([^;]*)",
    )
    """The form of PINNED for a constraint that names a removed node, with a remedy."""
    ONLY_NODE = "err", "pinned to {} (the only node: {})"
    """The form of PINNED for a single server, with the scheduler's `Rejection`."""
    KEPT = "err", "kept on {}"
    """A node-loss policy or a pause keeps the task on a node that is down."""
    WAITING = "err", "waiting for {}"
    """The task is held up briefly by an obstacle that needs no action."""
    STACK_STOPPED = "err", "its stack is stopped: run `{}`"
    """The node holds the task of a supervisord.conf, after a stop of its whole stack."""
    AWAITS_UNIT = "err", "its stack has not started in this boot: see `systemctl status {}`"
    STACK_REFUSED = "err", "its stack cannot start: {}"
    UNIT_LOST = "err", "its stack cannot start: {} has lost {}"
    """The form of STACK_REFUSED for a unit that may be running the programs in supervisord."""
    DATA_LOCKED = "err", "waiting for task {} to stop: it has locked the data directory"
    HUNG_PATH = "err", "no response from {}: check its file system or server"
    """The task waits for a path, user or host that its spec names."""
    NO_NETWORK_SUPPORT = "err", "network support is unavailable: {}"
    MISSING_PREREQUISITE = "err", "{}: {}", f"({'|'.join(_PREREQUISITES)}): (.*)"
    """The node lacks a file, user or group of a host process."""
    MISSING_BIND_SOURCE = (
        "err",
        "{}bind source path does not exist{}",
        "(.*)bind source path does not exist(.*)",
    )
    """Docker Engine's error for a path that the node lacks."""
    MISSING_IMAGE = "err", "image: {}"
    """The node neither has a container's image nor can pull it."""
    DISK_FULL = (
        "err",
        "{}no space left on {}",
        r"(?i)(.*)(no space left on |disk quota exceeded)(.*)",
    )
    """The node has no room for the task's files or image."""
    MISSING_PAYLOAD = "err", "not assigned to this node: {}"
    """The agent has not received a secret or config of the task."""
    SUBNET_IN_USE = "err", "{}Pool overlaps"
    """Docker Engine has another network with the subnet of one of the task's networks."""
    SETUP_FAILED = "err", "artifact: the setup command {}"
    ENGINE_LOST = "err", "{} is gone, and the task with it", r"(.*)is gone, and the task with it\Z"
    LOST_WITH = "err", "the {} that ran task ", r"the (.*) that ran task "
    """The start of ENGINE_LOST, which names the host or the engine."""
    LEASE_EXPIRED = "err", "lease expired: the node lost contact with the managers"
    OUTCOME_UNKNOWN = (
        "err",
        "outcome unknown: the node lost contact with the managers until the job's lease expired",
    )
    """An exclusive task no longer runs, and may have done none, some or all of its work."""
    MEMORY_EXCEEDED = "err", "restart requested: memory use is {}"
    """The agent asks the manager to replace the running task."""
    LOOPBACK_ONLY = (
        "err",
        "listens only on {}, which published port {} cannot reach: make the program listen on {}",
    )
    """The task keeps running, and accepts only direct connections from its own host."""
    LOST_PORT = "err", f"{LOOPBACK_ONLY[1]}, as its predecessor did"
    """The form of LOOPBACK_ONLY for which the agent stops the task, unless it ends soon."""
    PORT_CONFLICT = "err", "port conflict: {}"
    """The task keeps running, but another program gets the clients of one of its ports."""
    NOT_LISTENING = "err", "not listening on port {}, although its process is running"
    AWAITS_LISTENER = "err", "not listening on port {} yet"
    """An earlier run of the replica has listened, so this one is expected to."""
    TEMPORARY_FULL = (
        "err",
        "temporary directory {} is full: delete files, or bind a directory there",
    )
    PORT_PENDING = "message", "started; its published port does not forward yet"
    STOPPED_EXTERNALLY = "err", "{}: stopped through supervisord"
    RELOAD_FAILED = "err", "reload failed: {}"
    """The task keeps running with its previous secrets and configs."""
    UNCLEAN_STOP = "err", "unclean stop: {}"
    """The task had open requests, was killed after its grace period, or its stop command failed."""
    RELOADED = "message", "reloaded (version {})", r"reloaded \(version ([0-9]+)\)"
    """The task has the secrets and configs of this spec version."""
    STOPPING = "message", "stopping for node shutdown"
    """The task still runs, but must no longer receive requests."""
    TERMINATING = "message", "terminating ({})", r"terminating \(([^)]*)\)"
    """Like STOPPING, for any other `StopReason`."""
    UNHEALTHY = "message", "{} (unhealthy)"
    """The task fails its health check, and keeps running because its health action is withdraw."""
    STOPPED_BY_SHUTDOWN = "message", "stopped by node shutdown"
    BEFORE_BOOT = "message", "{} (before the last boot)"
    """The task has `swarmd.run-at-boot`, and its node has booted since it exited."""

    def write(self, status: api.TaskStatus, *details: object) -> None:
        """Replace the condition in the same field, but keep the count of local restarts."""
        count = local_restarts(status)
        setattr(status, self._field, self.text(*details))
        if count != local_restarts(status):
            set_local_restarts(status, count)


class ErrorForm(_Condition):
    """SwarmKit's form of a task's error. It can contain a `TaskCondition`."""

    EXIT = "err", "task: non-zero exit ({}){}", r"task: non-zero exit \((\d+)\)(.*)"
    FAILURE = "err", "task: {}"
    NO_NODE = "err", "no suitable node ({})", r"no suitable node(?: \((.*)\))?\Z"
    """The detail has a `Rejection` for each filter, separated by semicolons."""


class Rejection(_Condition):
    """Why a filter of the scheduler has rejected some nodes, which the detail counts."""

    NOT_READY = "err", "{} not available for new tasks"
    RESOURCES = "err", "insufficient resources on {}"
    NO_SUPERVISOR = "err", "no engine for host tasks on {}"
    MAX_REPLICAS = "err", "max replicas per node limit exceed"
    OTHER = "err", "{} on {}{}", r"(.*) on \d+ nodes?(.*)"


class UpdateCondition(_Condition):
    """A fact in the message of an update status."""

    MONITORING = "message", "update in progress: watching {}"
    """The update waits until its first batch has run for the monitor period."""
    HELD = "message", "waiting for unhealthy task {} to recover"
    PAUSED = "message", "update paused{}"
    TASK_FAILED = (
        "message",
        "{} due to failure or early termination of task {}",
        r"(.*?) due to failure or early termination of task ([^:]*)",
    )


class NodeCondition(_Condition):
    """A fact in the message of a node's status, or in the manager's response to its agent."""

    MISSED_HEARTBEATS = "message", "heartbeat failure", "heartbeat failure(?!:)"
    HOST_UNREACHABLE = "message", "heartbeat failure: the host is unreachable"
    """Host probes detected the loss before the heartbeat deadline."""
    SHUTTING_DOWN = "message", "node is shutting down"
    SHUT_DOWN = "message", "node was shut down"
    RESTARTING = "message", "waiting for swarmd to start again"
    """The agent has stopped and left its tasks running."""
    CLONE = "message", "{}: this state directory is a copy; {}", "(.*)is a copy(.*)"
    """Another host already runs as this node."""
    REMOVED = "message", "{}removed{}"
    """The node was removed from the cluster. This also matches Docker's response."""


class StopReason(Enum):
    """Why a task is stopping. The agent saves it first, and it decides the task's final state."""

    REQUESTED = "requested"
    """A manager stopped or removed the task, as for a scale-down, an update or a job's timeout."""
    NODE_SHUTDOWN = "node shutdown"
    UNHEALTHY = "health check failed"
    WATCHDOG = "watchdog timeout"
    LEASE_EXPIRED = "lease expired"
    LOST = "lost"
    """A part of the node that the task needs has exited."""
    EXTERNAL = "stopped externally"
    """A client of the engine, such as supervisorctl, is stopping the task."""
    RESTART = "restarted externally"
    """That client has also started it again, which only the agent can do."""
    NOT_READY = "notify timeout"
    EXITED = "main process exited"
    """Only child processes remain."""


_STOP_REASONS: Final = {reason.value: reason for reason in StopReason}


def stop_reason(status: api.TaskStatus) -> StopReason | None:
    """Return why the task is stopping, or None if it is not stopping or has already stopped."""
    if status.state > api.TaskState.RUNNING:
        return None
    if text := TaskCondition.TERMINATING.detail(status):
        return _STOP_REASONS.get(text, StopReason.LOST)  # a reason from a later release
    return StopReason.NODE_SHUTDOWN if TaskCondition.STOPPING.holds(status) else None


def set_stop_reason(status: api.TaskStatus, reason: StopReason) -> None:
    if reason is StopReason.NODE_SHUTDOWN:
        TaskCondition.STOPPING.write(status)
    else:
        TaskCondition.TERMINATING.write(status, reason.value)


def is_unhealthy(status: api.TaskStatus) -> bool:
    """Return whether a running task is withdrawn from traffic until its health check passes."""
    return status.state == api.TaskState.RUNNING and TaskCondition.UNHEALTHY.holds(status)


def set_unhealthy(status: api.TaskStatus, unhealthy: bool) -> None:
    """Add or remove the UNHEALTHY condition, and keep the rest of the message."""
    suffix, count = TaskCondition.UNHEALTHY.text(""), local_restarts(status)
    status.message = status.message.replace(suffix, "") + (suffix if unhealthy else "")
    set_local_restarts(status, count)


def waits_for_node(status: api.TaskStatus) -> bool:
    """Return whether the task is pinned to, or kept on, a node that cannot run it now."""
    return bool(status.err) and (
        TaskCondition.PINNED.holds(status) or TaskCondition.KEPT.holds(status)
    )


def with_output(cause: str, output: str) -> str:
    """Append text that the task wrote to an error, in a form that `split_output` recognizes."""
    return f"{cause}; output: {output}" if output else cause


def split_output(text: str) -> tuple[str, str]:
    """Split a task's error, or a message that quotes one, before the text that the task wrote."""
    match = _BEFORE_OUTPUT.search(text)
    return (text[: match.end()], text[match.end() :]) if match else (text, "")


def local_restarts(status: api.TaskStatus) -> int:
    """Return how often the agent restarted the task under the same ID."""
    match = _LOCAL_RESTARTS.search(status.message)
    return int(match[1]) if match else 0


def set_local_restarts(status: api.TaskStatus, count: int) -> None:
    """Record the count in the status message, which every manager stores unchanged."""
    message = _LOCAL_RESTARTS.sub("", status.message)
    status.message = f"{message} (local restarts: {count})".lstrip() if count else message


def set_restart_notice(status: api.TaskStatus, notice: str) -> None:
    """Append a notice about the task's restart to its message, in place of an earlier one."""
    count = local_restarts(status)
    status.message = status.message.partition(_RESTART_NOTICE)[0]
    if count != local_restarts(status):
        set_local_restarts(status, count)
    status.message += _RESTART_NOTICE + notice

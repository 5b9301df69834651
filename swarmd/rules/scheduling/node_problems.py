"""The problems that a degraded node reports in its description.

Each is an engine plugin entry named `KIND: MESSAGE`, which every manager stores unchanged and every
Docker client can display.
"""

from collections.abc import Collection, Mapping
from enum import StrEnum
from typing import Final

from swarmd import api
from swarmd.api import nodes
from swarmd.rules.scheduling.engines import EngineKind

PLUGIN: Final = "Problem"
PENDING_RESTART: Final = "PendingRestart"
"""The entry with the version of supervisord's plugin, if it is not the agent's. Not a fault."""
MAX_MESSAGE_LENGTH: Final = 300


class ProblemKind(StrEnum):
    """The kinds of problems, in the order in which they are displayed."""

    VERSION = "version"
    """swarmd is too old for the cluster. The node does not report this itself."""
    STORAGE = "storage"
    """The task database or task files cannot be written, or the disk is stalled."""
    PROCESSES = "processes"
    """supervisord is unreachable or cannot fork or open files, or the agent keeps crashing."""
    CONTAINERS = "containers"
    """Docker Engine is unreachable."""
    STUCK = "stuck"
    """A process of a task remains after SIGKILL."""
    NETWORK = "network"
    """Overlay networks, isolation rules, load balancing or DNS cannot be set up."""
    TASKS = "tasks"
    """A step of a task keeps failing."""
    AGENT = "agent"
    """Other work of the agent keeps failing."""
    DISK_SPACE = "disk-space"
    """A file system is nearly full."""
    STATE = "state"
    """A damaged file was set aside, or a program ran twice."""

    @property
    def is_repeated_failure(self) -> bool:
        """Whether the kind covers any number of unrelated actions that keep failing."""
        return self in (ProblemKind.NETWORK, ProblemKind.TASKS, ProblemKind.AGENT)

    @property
    def is_warning(self) -> bool:
        """Whether the node still runs tasks normally."""
        return self in (
            ProblemKind.TASKS,
            ProblemKind.AGENT,
            ProblemKind.DISK_SPACE,
            ProblemKind.STATE,
        )


_OBSTACLES: Final = {
    EngineKind.SUPERVISOR: (ProblemKind.STORAGE, ProblemKind.PROCESSES),
    EngineKind.DOCKER: (ProblemKind.STORAGE, ProblemKind.CONTAINERS),
}


def clean(message: str) -> str:
    """Return the message as one printable line of limited length."""
    if len(message) > MAX_MESSAGE_LENGTH:
        half = (MAX_MESSAGE_LENGTH - 1) // 2  # The end often holds the cause.
        message = f"{message[:half]}…{message[-half:]}"
    return " ".join("".join(char if char.isprintable() else " " for char in message).split())


def describe(description: api.NodeDescription, problems: Mapping[ProblemKind, str]) -> None:
    """Add the problems to a node description."""
    for kind, message in problems.items():
        description.engine.plugins.add(type=PLUGIN, name=f"{kind}: {message}")


def of(node: api.Node) -> dict[ProblemKind, str]:
    """Return the node's problems, without unknown kinds. Those of a down node are outdated."""
    reported: dict[str, str] = {}
    if nodes.is_outdated(node):
        reported[ProblemKind.VERSION] = nodes.OUTDATED
    for plugin in () if nodes.is_down(node) else node.description.engine.plugins:
        if plugin.type == PLUGIN:
            name, _, message = plugin.name.partition(":")
            reported.setdefault(name, message)
    return {
        kind: clean(reported[kind]) or "no reason given" for kind in ProblemKind if kind in reported
    }


def summaries(node: api.Node) -> list[str]:
    """Return a line for each of the node's problems, and for a pending reboot or restart."""
    lines = [f"{kind}: {message}" for kind, message in of(node).items()]
    if nodes.is_rebooting(node):
        lines.append("rebooting: its roll has not finished")
    if (version := plugin_version(node)) and not nodes.is_down(node):
        lines.append(f"restart pending: supervisord runs the plugin of swarmd {version}")
    return lines


def plugin_version(node: api.Node) -> str:
    """Return the version of supervisord's plugin if it differs from the node's, or ""."""
    plugins = node.description.engine.plugins
    return next((clean(plugin.name) for plugin in plugins if plugin.type == PENDING_RESTART), "")


def is_degraded(node: api.Node) -> bool:
    """Return whether the node has a problem that is more than a warning."""
    return not all(kind.is_warning for kind in of(node))


def impaired_engines(kinds: Collection[ProblemKind]) -> frozenset[EngineKind]:
    """Return the engines whose tasks should run elsewhere if a node has these problems."""
    return frozenset(
        engine
        for engine, obstacles in _OBSTACLES.items()
        if any(kind in kinds for kind in obstacles)
    )

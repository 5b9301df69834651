"""Typed access to the internal task labels.

Their keys and values are a wire format and must not change. No other module uses the keys.
"""

from collections.abc import Callable
from dataclasses import dataclass
from enum import Enum
from typing import Final, Generic, TypeVar

from swarmd import api

_T = TypeVar("_T")


@dataclass(frozen=True)
class _Label(Generic[_T]):
    """A task label with a typed value."""

    key: str
    default: _T
    parse: Callable[[str], _T]
    format: Callable[[_T], str] = str

    def is_set(self, task: api.Task) -> bool:
        return self.key in task.annotations.labels

    def read(self, task: api.Task) -> _T:
        text = task.annotations.labels.get(self.key)
        return self.default if text is None else self.parse(text)

    def write(self, task: api.Task, value: _T) -> None:
        task.annotations.labels[self.key] = self.format(value)

    def copy(self, source: api.Task, target: api.Task) -> None:
        if self.is_set(source):
            target.annotations.labels[self.key] = source.annotations.labels[self.key]

    def clear(self, task: api.Task) -> None:
        task.annotations.labels.pop(self.key, None)


class StartReason(Enum):
    """Why a version that has run before starts again, which relaxes its dependencies."""

    RESTART = "restart"
    RESUME = "resume"
    """The node of the previous task was down."""


def _text(key: str) -> _Label[str]:
    return _Label(key, "", str)


def _flag(key: str) -> _Label[bool]:
    return _Label(key, default=False, parse=lambda _: True, format=lambda _: "true")


def _seconds(key: str) -> _Label[float]:
    return _Label(key, 0.0, float, "{:.3f}".format)


class TaskLabel:
    """The labels in which the manager stores a task's state, so that any leader can continue."""

    UPDATE: Final = _Label[int | None]("swarmd.update", None, int)
    """The spec version of the update that created or reloaded the task."""
    RELOAD: Final = _Label("swarmd.reload", 0.0, float, repr)
    """The time at which an update last gave the task new secrets or configs."""
    RESTART_ATTEMPT: Final = _Label("swarmd.restart.attempt", 0, int)
    """The attempts used in this slot and spec version. It is set on every restart."""
    RESTART_FAILURES: Final = _Label("swarmd.restart.failures", 0, int)
    """The number of consecutive early failures before this task."""
    RESTART_DELAY: Final = _seconds("swarmd.restart.delay")
    RESTART_HELD: Final = _seconds("swarmd.restart.held")
    """The extra seconds that the task waited for a circuit breaker or for its predecessor."""
    UPTIME: Final = _seconds("swarmd.uptime")
    """How long the task ran by its node's clock. It is set at the exit, for `min_uptime` only."""
    START_REASON: Final = _Label[StartReason | None](
        "swarmd.start-reason",
        None,
        {reason.value: reason for reason in StartReason}.get,
        lambda reason: reason.value if reason else "",
    )
    AWAITS_BOOT: Final = _flag("swarmd.awaits-boot")
    """Marks the exited task of a replica that runs again after its node boots."""
    SUPERSEDED: Final = _flag("swarmd.superseded")
    """Marks the history of a replica that has started over, after a boot or on request."""
    STOPPED: Final = _flag("swarmd.replica-stopped")
    """Marks the last task of a replica that stays stopped until a user starts it."""
    NODE_LOST: Final = _flag("swarmd.node-lost")
    """Marks a task that was shut down without a replacement because its node was down."""
    EXCLUSIVE: Final = _seconds("swarmd.exclusive")
    """Marks a task of a job that must not overlap. The value is its default lease, or 0."""
    RUNS_ONCE: Final = _flag("swarmd.runs-once")
    """Marks a task of a job or migration that is not repeated if its node or engine ends it."""
    FAILURE_HOOK: Final = _flag("swarmd.aftermath")
    """Marks the task that runs a scheduled job's on-failure command."""
    PREVIOUS_NODE: Final = _text("swarmd.previous-node")
    """The node on which the replica last ran."""
    LEFT_DATA: Final = _text("swarmd.left-data")
    """A notice about the data that the replica has left on a failed node."""
    HOST: Final = _text("swarmd.host")
    """A node of the host that an imported or transferred replica returns to."""
    APART: Final = _Label[bool](
        "swarmd.apart", default=False, parse="true".__eq__, format=lambda value: str(value).lower()
    )
    """Whether the service is exempt from sharing a node with its dependencies at localhost."""
    DATA: Final = _text("swarmd.data")
    """The data directory that the task's `data_from` refers to, if there is one."""
    DATA_STAMP: Final = _text("swarmd.data-stamp")
    """The oldest stamp that the task accepts. Only a task without one can create its directory."""
    SKIPPED_NODES: Final = _Label[frozenset[str]](
        "swarmd.skipped-nodes",
        frozenset(),
        lambda text: frozenset(filter(None, text.split(","))),
        lambda node_ids: ",".join(sorted(node_ids)),
    )
    """The nodes that lack the task's executable, directory or user."""
    REJECTION: Final = _text("swarmd.rejection")
    """The error of the last skipped node, whose task the reaper may have deleted."""
    SKIPPED: Final = _flag("swarmd.skipped")
    """Marks a rejected task for which another node is tried. The rejection is not a failure."""
    REPLACES: Final = _text("swarmd.replaces")
    """The ID of the task that keeps running until this one is prepared."""
    MOVED_FROM: Final = _text("swarmd.moved-from")
    """The ID of the task that this one replaces in a move."""
    MOVE: Final = _text("swarmd.move")
    """`restart`, `memory` or `rebalance`, if the task is to be replaced without a spec change."""
    MOVE_TO: Final = _text("swarmd.move-to")
    """The node that the task's replacement prefers."""
    MOVE_ERROR: Final = _text("swarmd.move-error")
    """Why the task's last move was cancelled."""


# Every agent needs the time of a reload.
_MANAGER_KEYS: Final = tuple(
    label.key
    for label in vars(TaskLabel).values()
    if isinstance(label, _Label) and label is not TaskLabel.RELOAD
)


def predecessor_id(task: api.Task) -> str:
    """Return the ID of the task that this one replaces in an update or a move, or ""."""
    return TaskLabel.REPLACES.read(task) or TaskLabel.MOVED_FROM.read(task)


def strip_labels(task: api.Task) -> None:
    """Remove the manager's internal task labels, which would otherwise appear on containers."""
    for key in _MANAGER_KEYS:
        task.annotations.labels.pop(key, None)

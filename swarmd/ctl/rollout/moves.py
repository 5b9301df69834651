"""Wait for tasks to be replaced by a drain, a rebalance or a restart, and print the progress."""

import asyncio
import time
from collections import defaultdict
from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Final

import click

from swarmd import api
from swarmd.api import nodes, tasks
from swarmd.api.conditions import TaskCondition
from swarmd.api.protos.maintenance_pb2 import TaskChange
from swarmd.common.concurrency import time_limit
from swarmd.ctl.client.connection import Control
from swarmd.ctl.client.resolve import display_name, list_all, list_tasks
from swarmd.ctl.output.table import printable
from swarmd.ctl.rollout.unclean_stops import UncleanStops
from swarmd.errors import SwarmError
from swarmd.rpc.lists import get_status_name
from swarmd.rules import defaults
from swarmd.rules.display.words import counted
from swarmd.rules.lifecycle import moves
from swarmd.rules.lifecycle.moves import Outcome, State
from swarmd.rules.scheduling import pairs
from swarmd.rules.settings import options

_MIN_POLL_SECONDS: Final = 0.05
_MAX_POLL_SECONDS: Final = 0.5
_CONFIRM_SECONDS: Final = 3.0  # the scheduler may still use the room that the old task left
_MIN_START_SECONDS: Final = 600.0
_TRANSIENT_STATUSES: Final = ("UNAVAILABLE", "DEADLINE_EXCEEDED")


async def follow(
    control: Control,
    old_tasks: Sequence[api.Task],
    timeout_seconds: float | None,
    *,
    drained: Collection[str] = (),
    quiet: bool = False,
) -> None:
    """Wait until the tasks have stopped and their replacements are running.

    Raise SwarmError, naming the tasks, if any was not replaced or the timeout expires. `drained`
    holds the IDs of the nodes whose drain causes the moves.
    """
    follower = _Follower(control, [_Move(task) for task in old_tasks], drained, quiet)
    problem = "could not be replaced"
    stops = UncleanStops(control, (task.service_id for task in old_tasks))
    try:
        async with time_limit(timeout_seconds), stops.watching():
            await follower.run()
    except TimeoutError:
        problem = f"not replaced after {timeout_seconds:g} s; this continues in the background"
    stops.warn()
    lines = [f"  {move.line}" for move in follower.moves if not move.succeeded]
    if lines:
        raise SwarmError("\n".join([f"{counted(len(lines), 'task')} {problem}:", *lines]))


async def follow_changes(
    control: Control,
    changes: Sequence[TaskChange],
    timeout_seconds: float | None,
    *,
    quiet: bool = False,
) -> None:
    """Follow the tasks that the manager has reported as moving."""
    service_ids = sorted({change.service_id for change in changes})
    by_id = {task.id: task for task in await list_tasks(control, service_ids=service_ids)}
    moving = [by_id[change.task_id] for change in changes if change.task_id in by_id]
    await follow(control, moving, timeout_seconds, quiet=quiet)


def _is_stopping(task_id: str, slot: Sequence[api.Task], node: api.Node | None) -> bool:
    """Return whether the task was shut down, and its node is expected to report its exit."""
    is_reachable = node is not None and not nodes.is_down(node)
    return is_reachable and any(
        task.id == task_id and tasks.is_assigned(task) and not tasks.is_wanted_job(task)
        for task in slot
    )


@dataclass(slots=True)
class _Move:
    """The last known state of one task's move."""

    old: api.Task
    state: State = State.WAITING
    line: str = ""
    changed_at: float = 0.0
    began_at: float = 0.0
    is_stopping: bool = False
    is_waiting: bool = False
    is_rejected: bool = False
    """Whether the task still runs, while the other nodes keep rejecting its replacements."""
    printed: set[str] = field(default_factory=set)

    def __post_init__(self) -> None:
        self.line = f"{printable(display_name(self.old))}: the manager has not responded"

    @property
    def is_replica(self) -> bool:
        return self.old.slot > 0 and not tasks.belongs_to_job(self.old)

    @property
    def succeeded(self) -> bool:
        never_restarts = defaults.restart_condition(self.old.spec) == api.RestartPolicy.NONE
        if self.state is State.STOPPED:  # otherwise, it was scaled away or runs once per node
            return not (self.is_replica and never_restarts)
        return self.state is State.DONE

    def is_hopeless(self, outcome: Outcome, slot: Sequence[api.Task], now: float) -> bool:
        """Return whether the task has stopped, and its replacement fails or takes too long."""
        new = outcome.successor
        if outcome.state is not State.MOVING or new is None:
            return False
        self.began_at = self.began_at or now
        if any(task.id == self.old.id and tasks.is_assigned(task) for task in slot):
            return False
        return moves.keeps_failing(new) or now - self.began_at >= max(
            options.of_task(new).drain_timeout, _MIN_START_SECONDS
        )

    def has_ended(self, now: float) -> bool:
        if self.state is State.BLOCKED or (self.state is State.STOPPED and self.is_replica):
            return now - self.changed_at >= _CONFIRM_SECONDS
        if self.state is State.DONE:
            return now - self.changed_at >= (options.of_task(self.old).min_uptime or 0)
        return self.state not in (State.WAITING, State.MOVING)


@dataclass(slots=True)
class _Follower:
    control: Control
    moves: list[_Move]
    drained: Collection[str]
    quiet: bool
    _nodes: Mapping[str, api.Node] = field(default_factory=dict)

    async def run(self) -> None:
        interval = _MIN_POLL_SECONDS
        while self.moves:
            try:
                await self._poll()
            except Exception as error:  # keep waiting during a leader election
                if get_status_name(error) not in _TRANSIENT_STATUSES:
                    raise
            else:
                if self._has_ended():
                    return
            await asyncio.sleep(interval)
            interval = min(1.1 * interval, _MAX_POLL_SECONDS)

    def _has_ended(self) -> bool:
        """Return whether each move has ended, or is held up by one that no node accepts."""
        left = [move for move in self.moves if not move.has_ended(time.monotonic())]
        if any(move.is_rejected for move in left):
            return all(move.is_rejected or move.is_waiting for move in left)
        return not left

    async def _poll(self) -> None:
        service_ids = sorted({move.old.service_id for move in self.moves})
        slots: defaultdict[tuple[str, int | str], list[api.Task]] = defaultdict(list)
        for task in await list_tasks(self.control, service_ids=service_ids):
            slots[task.service_id, moves.slot_of(task)].append(task)
        self._nodes = {node.id: node for node in await list_all(self.control, "node")}
        for node in filter(None, map(self._nodes.get, self.drained)):
            if not nodes.is_drained(node):
                raise SwarmError(f"node {display_name(node)} is no longer drained")
        for move in self.moves:
            if self.drained and move.state is State.DONE and move.has_ended(time.monotonic()):
                continue  # it may fail later, when the drain stops one of its dependencies
            old = move.old
            slot = slots[old.service_id, moves.slot_of(old)]
            source = self._nodes.get(old.node_id)
            if not old.slot and (partner_id := pairs.partner_id(source)):
                slot = slot + slots[old.service_id, partner_id]
            outcome = moves.outcome(old, slot, source)
            if self.drained and move.is_hopeless(outcome, slot, time.monotonic()):
                outcome = Outcome(State.CRASHED, outcome.error, outcome.successor)
            new = outcome.successor
            move.is_waiting = outcome.state is State.WAITING or bool(
                new and moves.is_unschedulable(new)
            )
            move.is_rejected = bool(self.drained) and moves.is_rejected(slot, self._nodes.values())
            move.is_stopping = _is_stopping(old.id, slot, source)
            self._record(move, outcome)

    def _record(self, move: _Move, outcome: Outcome) -> None:
        if outcome.state is not move.state:
            move.state, move.changed_at = outcome.state, time.monotonic()
        old = move.old
        name = f"{old.service_annotations.name}.{old.slot or self._hostname(old.node_id)}"
        step = printable(f"{name}: {self._describe(move, outcome)}")
        move.line = f"{step}: {printable(outcome.error)}" if outcome.error else step
        is_skipping = self.drained and TaskCondition.MISSING_PREREQUISITE.is_text(outcome.error)
        # The summary has the reason why a replica cannot move.
        is_final = move.is_waiting or move.is_rejected or is_skipping
        news = {step, "" if is_final else outcome.error} - {""} - move.printed
        if news and move.state is not State.WAITING and not self.quiet:
            move.printed |= news
            done = sum(other.succeeded for other in self.moves)
            line = move.line if outcome.error in news else step
            click.echo(f"[{done}/{len(self.moves)}] {line}", err=True)

    def _describe(self, move: _Move, outcome: Outcome) -> str:
        new = outcome.successor
        place = f" on {self._hostname(new.node_id)}" if new is not None and new.node_id else ""
        source = self._hostname(move.old.node_id)
        stops = move.is_stopping or new is None or tasks.is_running(new)
        arrival = f"starting{place}" if place else "waiting for a node"
        if move.is_rejected:
            return f"rejected by the other nodes, and runs on {source} until its drain timeout"
        return {
            State.WAITING: f"still on {source}, waiting for other tasks",
            State.MOVING: f"stopping on {source}" if stops else arrival,
            State.DONE: f"running{place}",
            State.STOPPED: "stopped" if move.succeeded else "stopped; restart condition is none",
            State.BLOCKED: "stopped, and cannot move",
            State.CRASHED: "failed to start",
            State.FAILED: f"still running on {source}",
        }[outcome.state]

    def _hostname(self, node_id: str) -> str:
        node = self._nodes.get(node_id)
        return node_id if node is None else display_name(node)

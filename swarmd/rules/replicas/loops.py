"""The only definition of a crash loop."""

from dataclasses import dataclass, replace
from itertools import pairwise, takewhile
from typing import Final

from swarmd import api
from swarmd.api import conditions, tasks, times
from swarmd.api.task_labels import TaskLabel
from swarmd.rules import defaults
from swarmd.rules.lifecycle import breakers, moves, task_restarts
from swarmd.rules.replicas import failures
from swarmd.rules.replicas.slots import Slot

THRESHOLD: Final = task_restarts.FAILURES_BEFORE_BACKOFF + 1
WINDOW_SECONDS: Final = 300.0
_START_SECONDS: Final = 10.0  # the time allowed for a task to start


@dataclass(frozen=True, slots=True)
class Exits:
    """The exits that led to a replica's newest task, until that task has outlasted them."""

    last: api.Task | None = None
    crashes: int = 0
    short_runs: int = 0
    """The consecutive runs that ended soon after their start, with any exit code."""
    memory_restarts: int = 0

    def ended_as(self, state: int) -> bool:
        return self.last is not None and self.last.status.state == state


NONE: Final = Exits()


def count(slot: Slot) -> Exits:
    exits = _count_exits(slot)
    if grown := _count_memory_restarts(slot):
        return replace(exits, memory_restarts=grown)
    return exits


def _count_memory_restarts(slot: Slot) -> int:
    moments = slot.newest.past.memory_restarts
    runs = [later - earlier for earlier, later in pairwise(moments)]
    return len(moments) if runs and not _has_outlasted(slot, runs) else 0


def _count_exits(slot: Slot) -> Exits:
    facts, newest = slot.facts, slot.newest
    exited = _exited(slot)
    crashes = TaskLabel.RESTART_FAILURES.read(newest)
    if facts.breaker and breakers.suspends(facts.breaker, facts.service):
        crashes = max(crashes, facts.breaker.failures)
    if not (exited or crashes or newest.past.short_runs):
        return NONE
    if _has_outlasted(slot, list(map(tasks.uptime_seconds, exited[: THRESHOLD - 1]))):
        return NONE
    monitor = defaults.monitor(facts.service.spec.update)
    short_runs = len(list(takewhile(lambda task: _is_short(task, monitor), exited)))
    if newest.HasField("past"):
        short_runs = newest.past.short_runs
    elif 0 < short_runs == len(exited):  # stored without its past; others may be deleted
        short_runs = max(short_runs, TaskLabel.RESTART_ATTEMPT.read(newest))
    recent = sum(
        failures.has_failed(task) and tasks.created(newest) - tasks.since(task) < WINDOW_SECONDS
        for task in exited
    )
    return Exits(next(iter(exited), None), max(crashes, recent), short_runs)


def inherit(task: api.Task, previous: api.Task, service: api.Service) -> None:
    """Continue the count of short runs in a restart, so that it needs no task history."""
    is_exit = tasks.has_outcome(previous) and not tasks.is_excused(previous)
    is_short = is_exit and _is_short(previous, defaults.monitor(service.spec.update))
    if is_short and task.spec_version == previous.spec_version:
        task.past.short_runs = previous.past.short_runs + 1


def inherit_memory_restarts(task: api.Task, previous: api.Task) -> None:
    """Pass on the times of the replica's recent restarts for memory, including this one."""
    now, moments = times.seconds(task.status.timestamp), list(previous.past.memory_restarts)
    if moves.is_for_memory(previous):
        moments.append(now)
    recent = [moment for moment in moments[-THRESHOLD:] if now - moment < WINDOW_SECONDS]
    if recent and task.spec_version == previous.spec_version:
        task.past.memory_restarts.extend(recent)


def _exited(slot: Slot) -> list[api.Task]:
    """Return the exits since an operator last updated or restarted the replica, newest first."""
    exited = []
    for task in reversed(slot.history):
        if tasks.is_wanted_job(task) or tasks.was_skipped(task):
            continue
        if task.spec_version != slot.newest.spec_version or not tasks.has_outcome(task):
            break
        exited.append(task)
    return exited


def _is_short(task: api.Task, monitor: float) -> bool:
    is_brief = tasks.uptime_seconds(task) < 2 * monitor + _START_SECONDS
    return is_brief and not task_restarts.exited_after_start(task, monitor)


def _has_outlasted(slot: Slot, runs: list[float]) -> bool:
    """Return whether the newest task has run much longer than the last `runs`, in seconds."""
    facts, task = slot.facts, slot.newest
    required = task_restarts.STABLE_SECONDS
    if runs:  # A slow loop would otherwise seem to end before each of its exits.
        required = max(task_restarts.proof_seconds(max(runs)), min(2 * max(runs), WINDOW_SECONDS))
    if not tasks.is_running(task):
        return tasks.is_terminal(task) and tasks.uptime_seconds(task) >= required
    if conditions.stop_reason(task.status):  # This report has replaced the time of its start.
        return task.id in facts.steady or tasks.uptime_seconds(task) >= required
    if facts.now is None or task.id in facts.steady:
        return task.id in facts.steady
    return abs(facts.now - tasks.since(task)) >= required  # the clock may have been set back

"""The only definition of a crash loop."""

from dataclasses import dataclass
from itertools import takewhile
from typing import Final

from swarmd import api
from swarmd.api import defaults, tasks
from swarmd.api.lifecycle import breakers, restarts
from swarmd.api.replicas import failures
from swarmd.api.replicas.slots import Slot
from swarmd.api.task_labels import TaskLabel

THRESHOLD: Final = restarts.FAILURES_BEFORE_BACKOFF + 1
WINDOW_SECONDS: Final = 300.0
_START_SECONDS: Final = 10.0  # the time allowed for a task to start


@dataclass(frozen=True, slots=True)
class Exits:
    """The exits that led to a replica's newest task, until that task has outlasted them."""

    last: api.Task | None = None
    crashes: int = 0
    short_runs: int = 0
    """The consecutive runs that ended soon after their start, with any exit code."""

    def ended_as(self, state: int) -> bool:
        return self.last is not None and self.last.status.state == state


NONE: Final = Exits()


def count(slot: Slot) -> Exits:
    facts, newest = slot.facts, slot.newest
    exited = _exited(slot)
    crashes = TaskLabel.RESTART_FAILURES.read(newest)
    if facts.breaker and breakers.suspends(facts.breaker, facts.service):
        crashes = max(crashes, facts.breaker.failures)
    if not (exited or crashes or newest.past.short_runs) or _has_outlasted(slot, exited):
        return NONE
    monitor = defaults.monitor(facts.service.spec.update)
    short_runs = len(list(takewhile(lambda task: _is_short(task, monitor), exited)))
    if newest.HasField("past"):
        short_runs = newest.past.short_runs
    elif 0 < short_runs == len(exited):  # from an older manager, which may have deleted others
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
    return is_brief and not restarts.exited_after_start(task, monitor)


def _has_outlasted(slot: Slot, exited: list[api.Task]) -> bool:
    facts, task = slot.facts, slot.newest
    longest = max(
        map(tasks.uptime_seconds, exited[: THRESHOLD - 1]), default=restarts.STABLE_SECONDS
    )
    required = restarts.proof_seconds(longest)
    if not tasks.is_running(task):
        return tasks.is_terminal(task) and tasks.uptime_seconds(task) >= required
    if facts.now is None or task.id in facts.steady:
        return task.id in facts.steady
    return abs(facts.now - tasks.since(task)) >= required  # the clock may have been set back

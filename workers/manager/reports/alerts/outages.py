"""Derive alerts from the states of services. They add only a delay."""

import math
from collections.abc import Iterator
from dataclasses import dataclass, field
from typing import Final

from swarmd import api
from swarmd.api import nodes, services, tasks, times
from swarmd.api.conditions import TaskCondition
from swarmd.api.protos.alerts_pb2 import Alert
from swarmd.rules.replicas import failures, slots
from swarmd.rules.replicas.state import PROBLEMS, STALL_SECONDS, WORKING, Cause, Replica, State
from swarmd.rules.replicas.summary import Summary
from swarmd.store import ReadTx, by
from workers.manager.common.facts import facts_of
from workers.manager.reports.alerts.detection import (
    HEALTH,
    RESOLVED,
    Observation,
    about,
    job_failure,
    observation,
    release_of,
)
from workers.manager.reports.alerts.text import format_time
from workers.manager.reports.journal import local_exits

PROBLEM_SECONDS: Final = 60.0
_NEEDS_NODE: Final = frozenset({State.PENDING, State.UNREACHABLE, State.OVERDUE})


def observe_exit(task: api.Task, service: api.Service) -> Observation:
    """Return the warning for a task that has crashed."""
    return _exit(task, service, task.id, format_time(tasks.since(task)), task.status.err)


def _exit(
    task: api.Task, service: api.Service, occurrence: str, when: str, err: str
) -> Observation:
    name = service.spec.annotations.name + (f".{task.slot}" if task.slot else "")
    message = f"at {when}, {name}{failures.describe(err)}"
    topic, alert, release = f"exit/{service.id}", about(service), release_of(task)
    return observation(topic, occurrence, alert, "service.exited", message, release=release)


def observe_local_exits(
    new: api.Task, old: api.Task, service: api.Service
) -> Iterator[Observation]:
    """Yield a warning for each crash after which the node has restarted the task itself."""
    for ended in local_exits.find_new(new, old):
        if failures.has_crashed(local_exits.as_task(new, ended)):
            when = f"{format_time(ended.at)}, while swarmd could not report it"
            yield _exit(new, service, f"{new.id} {ended.at}", when, ended.err)


def observe_missed_exit(tx: ReadTx, service: api.Service, since: float) -> Iterator[Observation]:
    """Yield the last crash, if a leader has stored it but ended before it could report it."""
    topics = filter(None, (tx.alerts.get(f"{name}/{service.id}") for name in ("exit", HEALTH)))
    since = max([since, *(times.seconds(topic.latest.at) for topic in topics)])
    crashed = [
        task
        for task in tx.tasks.find(by.service(service.id))
        if failures.has_failed(task) and tasks.since(task) > since and _was_restarted(task)
    ]
    if crashed:
        yield observe_exit(max(crashed, key=tasks.since), service)


def _was_restarted(task: api.Task) -> bool:
    is_own = not (tasks.belongs_to_job(task) or TaskCondition.STOPPED_EXTERNALLY.holds(task.status))
    return is_own and task.status.state == api.TaskState.FAILED and slots.may_restart(task)


@dataclass(slots=True)
class Timers:
    """When each part of a service that is not working has to be reported, in monotonic time."""

    _deadlines: dict[tuple[object, float], float] = field(default_factory=dict)
    _release: str = ""

    def update(self, summary: Summary, now: float, *, is_reported: bool) -> float:
        """Start and cancel timers, and return the seconds until the first one expires."""
        previous, self._release = self._release, release_of(summary.service)
        # A release that follows an alert gets its own time to start.
        known = {} if is_reported and previous != self._release else self._deadlines
        self._deadlines = {key: known.get(key, now + key[1]) for key in _delays(summary)}
        return min(self._deadlines.values(), default=math.inf) - now


def _delays(summary: Summary) -> Iterator[tuple[object, float]]:
    is_job = services.is_job(summary.service)
    states: dict[object, State] = {}
    for item in summary.not_working:
        if item.cause is Cause.NOT_LISTENING:  # Its node has already waited.
            yield item.slot.key, 0.0
        # `observe_job` and `observe_run` report the failures of jobs.
        if not (is_job and (item.state is State.FAILED or item.cause is Cause.CRASH_LOOP)):
            # The runs of a worker that recycles can be too short to be seen.
            states[item.task.id if item.recycles else item.slot.key] = item.state
    is_absent = not states and summary.state in (State.PENDING, State.STARTING)
    is_left_stopped = summary.facts.is_abandoned and summary.has_problem
    if summary.state is State.OVERDUE or is_absent or is_left_stopped:
        states[None] = summary.state
    for key, state in states.items():
        yield key, STALL_SECONDS
        is_planned = state is State.WAITING or (state in _NEEDS_NODE and summary.is_in_maintenance)
        if state in PROBLEMS and not is_planned:
            yield key, PROBLEM_SECONDS


def observe_job(summary: Summary) -> Iterator[Observation]:
    """Yield the failure of a run whose retries keep it from ending."""
    for replica in summary.not_working if services.is_job(summary.service) else ():
        if replica.cause is Cause.CRASH_LOOP:
            yield job_failure(summary.service, f"is failing repeatedly: {replica.reason}")


def observe_state(summary: Summary, *, is_down: bool, stable_at: float) -> Observation | None:
    """Return the service's problem or its end. A recovery needs tasks older than `stable_at`."""

    def report(
        event: str, occurrence: str, text: str, replica: Replica | None = None
    ) -> Observation:
        topic, message = f"{HEALTH}/{summary.service.id}", f"service {summary.name} {text}"
        alert = about(summary.service)
        release = release_of(replica.task if replica else summary.service)
        return observation(topic, occurrence, alert, f"service.{event}", message, release=release)

    def having(cause: Cause) -> list[Replica]:
        candidates = () if services.is_job(summary.service) else summary.not_working
        return [item for item in candidates if item.cause is cause]

    if summary.state is State.STOPPED:
        return report("stopped", RESOLVED, "was stopped")
    if looping := having(Cause.CRASH_LOOP):
        version = max(item.slot.newest.spec_version.index for item in summary.replicas)
        text = f"is crash-looping: {_describe(looping[0])}"
        return report("crash-loop", f"loop {version}", text, looping[0])
    if failed := having(Cause.NOT_RESTARTED):
        last = max(failed, key=lambda item: tasks.since(item.task))
        return report("failed", last.task.id, f"has a failed replica: {_describe(last)}", last)
    if unhealthy := having(Cause.WITHDRAWN):
        count = f"{len(unhealthy)} of {len(summary.replicas)}"
        text = f"has {count} replicas unhealthy: {_describe(unhealthy[0])}"
        return report("unhealthy", "unhealthy", text, unhealthy[0])
    if is_down:
        worst = None if summary.state is State.OVERDUE else next(iter(summary.not_working), None)
        text = (
            f"{worst.state}: {_describe(worst)}" if worst else f"{summary.state}: {summary.reason}"
        )
        return report("down", "down", f"is {text}", worst)
    is_working = not summary.not_working and summary.state in (
        *WORKING,
        State.PAUSED,
        State.UPDATING,
    )
    has_recovered = is_working and all(_is_stable(item, stable_at) for item in summary.replicas)
    return report("recovered", RESOLVED, "has recovered") if has_recovered else None


def is_back(tx: ReadTx, now: float, stable_at: float, alert: Alert) -> bool:
    """Return whether the alert is a recovery that the store no longer confirms."""
    if alert.event == "service.recovered" and (service := tx.services.get(alert.service_id)):
        summary = Summary(facts_of(tx, service, now))
        is_stable = all(_is_stable(item, stable_at) for item in summary.replicas)
        return any(_delays(summary)) or not is_stable
    node = tx.nodes.get(alert.node_id)
    return alert.resolved and node is not None and not nodes.is_ready(node)


def _is_stable(replica: Replica, stable_at: float) -> bool:
    node = replica.slot.facts.nodes.get(replica.task.node_id)
    if replica.is_serving and node and not nodes.is_ready(node):
        return False  # Its status is the last one before the node went silent.
    if not replica.is_serving or tasks.since(replica.task) <= stable_at:
        return True
    failure = failures.last(replica.task)
    return replica.recycles and not (failure and failure.at > stable_at)


def _describe(replica: Replica) -> str:
    return f"{replica.name}: {replica.reason}"

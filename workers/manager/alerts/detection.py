"""Derive alert conditions from the state of the store."""

import math
from collections import defaultdict
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from typing import Final

from swarmd import api
from swarmd.api import conditions, nodes, services, tasks, times
from swarmd.api.conditions import UpdateCondition
from swarmd.api.display.words import counted
from swarmd.api.jobs import runs
from swarmd.api.lifecycle import breakers, node_loss, restarts, stopping
from swarmd.api.protos.alerts_pb2 import Alert, AlertTopic
from swarmd.api.protos.proxy_pb2 import Domain
from swarmd.api.scheduling import node_problems
from swarmd.api.scheduling.node_problems import ProblemKind
from swarmd.api.task_labels import TaskLabel
from swarmd.store import ReadTx, by
from workers.manager.alerts.text import sanitize

HEALTH: Final = "service"
"""The name of the topic for crash loops and unhealthy replicas."""
PROBLEM: Final = "problem-"
"""The prefix of the names of the topics for node problems."""
DOMAIN: Final = "domain-"
"""The prefix of the names of the topics for certificates."""
_REMINDER_DAYS: Final = 7
CRASH_LOOP_FAILURES: Final = restarts.FAILURES_BEFORE_BACKOFF + 1
CRASH_LOOP_SECONDS: Final = 300.0
_MAX_MESSAGE_CHARS: Final = 500
_RESOLVED: Final = "resolved"
_FAILED: Final = frozenset({api.TaskState.FAILED, api.TaskState.REJECTED})
_State = api.UpdateStatus.UpdateState
_ROLLBACK: Final = frozenset(
    {_State.ROLLBACK_STARTED, _State.ROLLBACK_PAUSED, _State.ROLLBACK_COMPLETED}
)
_Slot = Sequence[api.Task]


@dataclass(frozen=True, slots=True)
class Observation:
    """The state of a topic. It is news only if `occurrence` differs from the stored one."""

    topic: str
    occurrence: str
    alert: Alert


def has_failed(task: api.Task) -> bool:
    """Return whether the task failed for a reason other than the loss of its node or engine."""
    return task.status.state in _FAILED and not tasks.is_excused(task)


def is_withdrawn(task: api.Task) -> bool:
    """Return whether the task is unhealthy and is not restarted for that."""
    return conditions.is_unhealthy(task.status) and not tasks.is_unreachable(task)


def observe_node(node: api.Node) -> Iterator[Observation]:
    """Yield whether a node is down or has problems. Both are unknown after a leader change."""
    name = node.description.hostname or node.id
    topic, alert = f"node/{node.id}", Alert(node_id=node.id, node_name=name)
    if nodes.is_down(node):
        reason = node.status.message or "no heartbeat"
        yield _observation(topic, "down", alert, "node.down", f"node {name} is down: {reason}")
    elif nodes.is_ready(node):
        yield _observation(topic, _RESOLVED, alert, "node.recovered", f"node {name} is ready again")
        problems = node_problems.of(node)
        for kind in ProblemKind:
            yield _node_problem(node.id, name, kind, problems.get(kind, ""))


def _node_problem(node_id: str, name: str, kind: ProblemKind, message: str) -> Observation:
    topic, alert = f"{PROBLEM}{kind}/{node_id}", Alert(node_id=node_id, node_name=name)
    if not message:
        text = f"node {name} no longer has a {kind} problem"
        return _observation(topic, _RESOLVED, alert, "node.problem-resolved", text)
    event, state = (
        ("node.warning", "has a warning") if kind.is_warning else ("node.degraded", "is degraded")
    )
    return _observation(topic, "active", alert, event, f"node {name} {state}: {message}")


def observe_removal(topic: AlertTopic) -> Iterator[Observation]:
    """Yield the end of a crash loop, outage or problem whose service or node has been removed."""
    kind, alert = topic.id.partition("/")[0], Alert()
    if kind.startswith(PROBLEM):
        kind = "node"
    elif kind.startswith(DOMAIN):
        kind = HEALTH
    if kind in (HEALTH, "node"):
        alert.CopyFrom(topic.latest)
        message = f"{kind} {alert.service_name or alert.node_name} was removed"
        yield _observation(topic.id, _RESOLVED, alert, f"{kind}.removed", message)


def observe_domain(tx: ReadTx, domain: Domain) -> Iterator[Observation]:
    """Yield whether a domain's certificate cannot be obtained or renewed.

    The alert repeats once in each of the last days before the certificate expires.
    """
    if (service := tx.services.get(domain.service_id)) is None:
        return
    topic, alert = f"{DOMAIN}{domain.id}/{service.id}", _about(service)
    if not domain.error:
        message = f"domain {domain.id} has a valid certificate"
        yield _observation(topic, _RESOLVED, alert, "domain.recovered", message)
        return
    days = max(-1, math.floor((domain.not_after - times.seconds(domain.meta.updated_at)) / 86400))
    state = f"expires in {counted(days, 'day')}" if days > 0 else "expires within a day"
    state = "has no valid certificate" if days < 0 else f"has a certificate that {state}"
    message = f"domain {domain.id} {state}: {domain.error}"
    yield _observation(topic, str(min(days, _REMINDER_DAYS)), alert, "domain.failed", message)


def observe_rescheduling(tx: ReadTx, now: float) -> Observation:
    """Return whether rescheduling is paused after a mass failure."""
    topic = "rescheduling/"
    for pause in tx.pauses.find():
        message = node_loss.describe_pause(pause, now)
        occurrence = str(times.seconds(pause.meta.created_at))
        return _observation(topic, occurrence, Alert(), "rescheduling.paused", message)
    return _observation(topic, _RESOLVED, Alert(), "rescheduling.resumed", "rescheduling resumed")


def observe_status(service: api.Service) -> Iterator[Observation]:
    """Yield the failed run, rollback or failed update that a service's status records."""
    name, status = service.spec.annotations.name, service.update_status
    if runs.has_schedule(service):
        if runs.has_failed(service) and not UpdateCondition.RUN_CANCELLED.holds(status):
            yield _job_failure(service, status.message)
        return
    started = str(times.seconds(status.started_at))
    message = f"service {name}: {status.message}"
    if status.state in _ROLLBACK:
        topic = f"rollback/{service.id}"
        yield _observation(topic, started, _about(service), "update.rolled-back", message)
    # A canary that waits for promotion is paused too, but not because of a failure.
    if services.update_paused(service) and UpdateCondition.TASK_FAILED.holds(status):
        topic, occurrence = f"update/{service.id}", f"{started} {status.state}"
        yield _observation(topic, occurrence, _about(service), "update.failed", message)


def observe_tasks(
    tx: ReadTx, service: api.Service, now: float, *, stable_seconds: float, since: float
) -> Iterator[Observation]:
    """Yield whether a service is crash-looping, has a lost or unhealthy replica, or has recovered.

    A service has recovered once all its tasks have run for `stable_seconds`. Jobs that failed
    before `since` are ignored.
    """
    slots = _slots(tx, service)
    current = [task for slot in slots for task in slot if _is_current(task)]
    looping = [slot for slot in slots if _is_looping(slot, now, stable_seconds)]
    abandoned = [slot for slot in slots if _is_abandoned(tx, service, slot, len(current))]
    name, topic = service.spec.annotations.name, f"{HEALTH}/{service.id}"
    if services.is_job(service):
        if looping:
            yield _job_failure(service, f"failing repeatedly: {_last_error(looping[0])}")
        elif abandoned and not runs.has_schedule(service) and tasks.since(abandoned[0][-1]) > since:
            yield _job_failure(service, f"failed: {_last_error(abandoned[0])}")
        return
    if stopping.is_stopped(service.spec) or _is_scaled_to_zero(service):
        message = f"service {name} was stopped"
        yield _observation(topic, _RESOLVED, _about(service), "service.stopped", message)
        return
    breaker = tx.breakers.get(service.id)
    is_held = breaker is not None and breakers.suspends(breaker, service) and bool(current)
    if looping or is_held:
        cause = breakers.cause(breaker) if breaker and is_held else _last_error(looping[0])
        version = max(task.spec_version.index for task in current)
        message = f"service {name} is crash-looping: {cause}"
        yield _observation(topic, f"loop {version}", _about(service), "service.crash-loop", message)
    elif abandoned:
        slot = max(abandoned, key=lambda slot: tasks.since(slot[-1]))
        message = f"service {name} has a replica that will not be restarted: {_last_error(slot)}"
        yield _observation(topic, slot[-1].id, _about(service), "service.failed", message)
    elif unhealthy := list(filter(is_withdrawn, current)):
        message = (
            f"service {name} has {len(unhealthy)} of {len(current)} replicas unhealthy:"
            f" task {tasks.name(unhealthy[0])}: {unhealthy[0].status.err}"
        )
        yield _observation(topic, "unhealthy", _about(service), "service.unhealthy", message)
    elif current and all(_is_stable(task, now, stable_seconds) for task in current):
        message = f"service {name} has recovered"
        yield _observation(topic, _RESOLVED, _about(service), "service.recovered", message)


def _slots(tx: ReadTx, service: api.Service) -> list[_Slot]:
    """Return the tasks of each replica, oldest first. For a job, only the current run counts."""
    per_node, iteration = services.is_per_node(service), services.job_iteration(service)
    slots: dict[int | str, list[api.Task]] = defaultdict(list)
    for task in tx.tasks.find(by.service(service.id)):
        if task.job_iteration.index == iteration and not runs.is_failure_hook(task):
            slots[task.node_id if per_node else task.slot].append(task)
    return [sorted(slot, key=tasks.created) for slot in slots.values()]


def _is_scaled_to_zero(service: api.Service) -> bool:
    return services.is_replicated(service) and not service.spec.replicated.replicas


def _is_current(task: api.Task) -> bool:
    return tasks.is_wanted_job(task) and task.status.state != api.TaskState.COMPLETE


def _is_stable(task: api.Task, now: float, stable_seconds: float) -> bool:
    return tasks.is_serving(task) and now - tasks.since(task) >= stable_seconds


def _is_looping(slot: _Slot, now: float, stable_seconds: float) -> bool:
    task = slot[-1]
    if not _is_current(task) or tasks.impairment(task) or _is_stable(task, now, stable_seconds):
        return False
    # The label needs no task history, but misses a process that fails every few seconds.
    consecutive = TaskLabel.RESTART_FAILURES.read(task)
    recent = sum(
        has_failed(other)
        and other.spec_version == task.spec_version
        and now - tasks.since(other) < CRASH_LOOP_SECONDS
        for other in slot
    )
    return max(consecutive, recent) >= CRASH_LOOP_FAILURES


def _is_abandoned(tx: ReadTx, service: api.Service, slot: _Slot, current_tasks: int) -> bool:
    """Return whether a replica that is still needed failed, and its policy forbids a restart."""
    task = slot[-1]
    if not (has_failed(task) and task.desired_state == api.TaskState.SHUTDOWN):
        return False
    if restarts.should_restart(task, restarts.attempts_used(task)) or any(map(_is_current, slot)):
        return False
    if services.is_replicated(service):
        return current_tasks < service.spec.replicated.replicas
    return services.is_job(service) or nodes.can_keep_tasks(tx.nodes.get(task.node_id))


def _last_error(slot: _Slot) -> str:
    task = next(filter(has_failed, reversed(slot)), None)
    if task is None:
        return "the failed tasks are no longer in the task history"
    return f"task {tasks.name(task)}: {task.status.err or task.status.message}"


def _job_failure(service: api.Service, reason: str) -> Observation:
    message = f"job {service.spec.annotations.name} {reason}"
    run = str(services.job_iteration(service))
    return _observation(f"job/{service.id}", run, _about(service), "job.failed", message)


def _about(service: api.Service) -> Alert:
    return Alert(service_id=service.id, service_name=service.spec.annotations.name)


def _observation(
    topic: str, occurrence: str, alert: Alert, event: str, message: str
) -> Observation:
    alert.event, alert.resolved = event, occurrence == _RESOLVED
    alert.message = sanitize(message)[:_MAX_MESSAGE_CHARS]
    return Observation(topic, occurrence, alert)

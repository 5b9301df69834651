"""Derive alert conditions from the state of the store."""

import math
from collections.abc import Iterator
from dataclasses import dataclass
from typing import Final

from swarmd import api
from swarmd.api import nodes, services, times
from swarmd.api.conditions import NodeCondition, UpdateCondition
from swarmd.api.display.words import counted
from swarmd.api.jobs import runs
from swarmd.api.lifecycle import node_loss
from swarmd.api.protos.alerts_pb2 import Alert, AlertTopic
from swarmd.api.protos.proxy_pb2 import Domain
from swarmd.api.scheduling import node_problems
from swarmd.api.scheduling.node_problems import ProblemKind
from swarmd.store import ReadTx
from workers.manager.alerts.text import sanitize

HEALTH: Final = "service"
"""The name of the topic for the state of a service."""
PROBLEM: Final = "problem-"
"""The prefix of the names of the topics for node problems."""
DOMAIN: Final = "domain-"
"""The prefix of the names of the topics for certificates."""
AGENT_SECONDS: Final = 40.0
"""How long a node may wait for its agent without an alert."""
_NO_AGENT: Final = "its agent is not running, so nothing restarts its programs; see `swarmd status`"
_REMINDER_DAYS: Final = 7
_MAX_MESSAGE_CHARS: Final = 500
RESOLVED: Final = "resolved"
_COMMANDS: Final = {
    **dict.fromkeys(
        ("service.crash-loop", "service.exited", "service.failed", "job.failed"), "logs"
    ),
    **dict.fromkeys(("service.down", "service.unhealthy", "update.failed"), "explain"),
}
"""The command that shows the output that an event's alert omits."""
_State = api.UpdateStatus.UpdateState
_ROLLBACK: Final = frozenset(
    {_State.ROLLBACK_STARTED, _State.ROLLBACK_PAUSED, _State.ROLLBACK_COMPLETED}
)


@dataclass(frozen=True, slots=True)
class Observation:
    """The state of a topic. It is news only if `occurrence` differs from the stored one."""

    topic: str
    occurrence: str
    alert: Alert


def observe_node(node: api.Node) -> Iterator[Observation]:
    """Yield whether a node is down or has problems. Both are unknown after a leader change."""
    name = node.description.hostname or node.id
    topic, alert = f"node/{node.id}", Alert(node_id=node.id, node_name=name)
    if nodes.is_down(node):
        reason = node.status.message or "no heartbeat"
        if nodes.leads_without_agent(node):
            reason += f": {_NO_AGENT}"
        yield observation(topic, "down", alert, "node.down", f"node {name} is down: {reason}")
    elif nodes.is_ready(node):
        yield observation(topic, RESOLVED, alert, "node.recovered", f"node {name} is ready again")
        problems = node_problems.of(node)
        for kind in ProblemKind:
            yield _node_problem(node.id, name, kind, problems.get(kind, ""))


def awaits_agent(node: api.Node) -> bool:
    """Return whether a node lacks its agent, and missed heartbeats would not report that soon.

    That is the case after an announced restart, and if only the manager returns after a shutdown.
    """
    is_back = node.manager_status.leader and NodeCondition.SHUT_DOWN.holds(node.status)
    return is_back or NodeCondition.RESTARTING.holds(node.status)


def missing_agent(node: api.Node) -> Observation:
    """Return the problem of a node that has waited too long. It ends once the node is ready."""
    name = node.description.hostname or node.id
    return _node_problem(node.id, name, ProblemKind.PROCESSES, _NO_AGENT)


def _node_problem(node_id: str, name: str, kind: ProblemKind, message: str) -> Observation:
    topic, alert = f"{PROBLEM}{kind}/{node_id}", Alert(node_id=node_id, node_name=name)
    if not message:
        text = f"node {name} no longer has a {kind} problem"
        return observation(topic, RESOLVED, alert, "node.problem-resolved", text)
    event, state = (
        ("node.warning", "has a warning") if kind.is_warning else ("node.degraded", "is degraded")
    )
    return observation(topic, "active", alert, event, f"node {name} {state}: {message}")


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
        yield observation(topic.id, RESOLVED, alert, f"{kind}.removed", message)


def observe_domain(tx: ReadTx, domain: Domain) -> Iterator[Observation]:
    """Yield whether a domain's certificate cannot be obtained or renewed.

    The alert repeats once in each of the last days before the certificate expires.
    """
    if (service := tx.services.get(domain.service_id)) is None:
        return
    topic, alert = f"{DOMAIN}{domain.id}/{service.id}", about(service)
    if not domain.error:
        message = f"domain {domain.id} has a valid certificate"
        yield observation(topic, RESOLVED, alert, "domain.recovered", message)
        return
    days = max(-1, math.floor((domain.not_after - times.seconds(domain.meta.updated_at)) / 86400))
    state = f"expires in {counted(days, 'day')}" if days > 0 else "expires within a day"
    state = "has no valid certificate" if days < 0 else f"has a certificate that {state}"
    message = f"domain {domain.id} {state}: {domain.error}"
    yield observation(topic, str(min(days, _REMINDER_DAYS)), alert, "domain.failed", message)


def observe_rescheduling(tx: ReadTx, now: float) -> Observation:
    """Return whether rescheduling is paused after a mass failure."""
    topic = "rescheduling/"
    for pause in tx.pauses.find():
        message = node_loss.describe_pause(pause, now)
        occurrence = str(times.seconds(pause.meta.created_at))
        return observation(topic, occurrence, Alert(), "rescheduling.paused", message)
    return observation(topic, RESOLVED, Alert(), "rescheduling.resumed", "rescheduling resumed")


def observe_status(service: api.Service) -> Iterator[Observation]:
    """Yield the failed run, rollback or failed update that a service's status records."""
    name, status = service.spec.annotations.name, service.update_status
    if runs.has_schedule(service):
        if runs.has_failed(service) and not UpdateCondition.RUN_CANCELLED.holds(status):
            yield job_failure(service, status.message)
        return
    started = str(times.seconds(status.started_at))
    message = f"service {name}: {status.message}"
    if status.state in _ROLLBACK:
        topic = f"rollback/{service.id}"
        yield observation(topic, started, about(service), "update.rolled-back", message)
    # A canary that waits for promotion is paused too, but not because of a failure.
    if services.update_paused(service) and UpdateCondition.TASK_FAILED.holds(status):
        topic, occurrence = f"update/{service.id}", f"{started} {status.state}"
        yield observation(topic, occurrence, about(service), "update.failed", message)


def job_failure(service: api.Service, reason: str) -> Observation:
    message = f"job {service.spec.annotations.name} {reason}"
    run = str(services.job_iteration(service))
    return observation(f"job/{service.id}", run, about(service), "job.failed", message)


def about(service: api.Service) -> Alert:
    return Alert(service_id=service.id, service_name=service.spec.annotations.name)


def observation(topic: str, occurrence: str, alert: Alert, event: str, message: str) -> Observation:
    alert.event, alert.resolved = event, occurrence == RESOLVED
    alert.message = sanitize(message)[:_MAX_MESSAGE_CHARS]
    if command := _COMMANDS.get(event):
        alert.message += f"; see `swarmctl {command} {alert.service_name}`"
    return Observation(topic, occurrence, alert)

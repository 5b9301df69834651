"""Derive alert conditions from the state of the store."""

import math
from collections.abc import Iterator
from dataclasses import dataclass
from typing import Final

from swarmd import api
from swarmd.api import nodes, services, times
from swarmd.api.conditions import NodeCondition, UpdateCondition
from swarmd.api.protos.alerts_pb2 import Alert, AlertTopic
from swarmd.api.protos.proxy_pb2 import Domain
from swarmd.rules.display.runs import describe
from swarmd.rules.display.words import counted
from swarmd.rules.jobs import runs
from swarmd.rules.lifecycle import node_loss
from swarmd.rules.releases import revisions
from swarmd.rules.scheduling import node_problems
from swarmd.rules.scheduling.node_problems import ProblemKind
from swarmd.store import ReadTx, by
from workers.manager.reports.alerts.text import format_time, plain, sanitize
from workers.manager.reports.condition.abandoned_rolls import UnfinishedRoll

HEALTH: Final = "service"
"""The name of the topic for the state of a service."""
PROBLEM: Final = "problem-"
"""The prefix of the names of the topics for node problems."""
MANAGER_PROBLEM: Final = f"{PROBLEM}manager"
DOMAIN: Final = "domain-"
"""The prefix of the names of the topics for certificates."""
AGENT_SECONDS: Final = 40.0
"""How long a node may wait for its agent or manager without an alert."""
_NO_AGENT: Final = "a part of swarmd is down, so nothing restarts programs; see `swarmd status`"
_PROBLEM_NAMES: Final = {
    ProblemKind.PROCESSES: "supervision",
    ProblemKind.STUCK: "stuck process",
    ProblemKind.TASKS: "program",
    ProblemKind.AGENT: "housekeeping",
}
_REMINDER_DAYS: Final = 7
_MAX_MESSAGE_CHARS: Final = 500
RESOLVED: Final = "resolved"
CRITICAL: Final = "critical"
WARNING: Final = "warning"
_CRITICAL_EVENTS: Final = frozenset(
    {
        *("service.crash-loop", "service.failed", "service.unhealthy", "service.down"),
        *("node.down", "node.degraded", "rescheduling.paused"),
    }
)
_MAX_OUTAGE_NAMES: Final = 10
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
    release: str = ""


def release_of(source: api.Task | api.Service) -> str:
    """Identify the code and settings that a task runs, or that a service's next task will."""
    if isinstance(source, api.Service):
        return _digest(source.spec.annotations, source.spec.task)
    return _digest(source.service_annotations, source.spec)


def _digest(annotations: api.Annotations, spec: api.TaskSpec) -> str:
    return revisions.digest(api.ServiceSpec(annotations=annotations, task=spec)).hex()[:12]


def observe_node(tx: ReadTx, node: api.Node) -> Iterator[Observation]:
    """Yield whether a node is down or has problems. Both are unknown after a leader change."""
    name = node.description.hostname or node.id
    topic, alert = f"node/{node.id}", Alert(node_id=node.id, node_name=name)
    if is_down_as_planned(node):
        if (tx.alerts.get(topic) or AlertTopic()).occurrence != "down":  # else it is overdue
            reason = "it is rebooting" if nodes.is_rebooting(node) else "it was shut down"
            text = f"server {name} is down: {reason}"
            planned = observation(topic, "planned", alert, "node.down", text)
            planned.alert.severity = WARNING
            yield planned
    elif nodes.is_down(node):
        reason = node.status.message or "no heartbeat"
        if nodes.leads_without_agent(node):
            reason += f": {_NO_AGENT}"
        yield _node_down(node, reason)
    elif nodes.is_ready(node):
        yield observation(topic, RESOLVED, alert, "node.recovered", f"server {name} is ready again")
        problems = node_problems.of(node)
        for kind in ProblemKind:
            yield _node_problem(node.id, name, kind, problems.get(kind, ""))


def is_down_as_planned(node: api.Node) -> bool:
    """Return whether the node is down after a clean shutdown, or because a roll reboots it."""
    return nodes.is_down(node) and (nodes.announced_shutdown(node) or nodes.is_rebooting(node))


def missing_node(node: api.Node) -> Observation:
    """Return the alert for a node that has stayed down for too long after a planned shutdown."""
    return _node_down(node, "it has not returned five minutes after its shutdown")


def _node_down(node: api.Node, reason: str) -> Observation:
    name = node.description.hostname or node.id
    alert, text = Alert(node_id=node.id, node_name=name), f"server {name} is down: {reason}"
    return observation(f"node/{node.id}", "down", alert, "node.down", text)


def observe_outages(
    tx: ReadTx, node: api.Node, since: float, old: api.Node | None = None
) -> Iterator[Observation]:
    """Yield the outages that a node reports, apart from those that `old` or an alert has."""
    topic, name = f"outage/{node.id}", node.description.hostname or node.id
    outages = list(node.description.outages)
    occurrences = [str(outage.noticed_at) for outage in outages]
    known = {str(outage.noticed_at) for outage in (old.description.outages if old else ())}
    if (stored := tx.alerts.get(topic)) and stored.occurrence in occurrences:
        known.update(occurrences[: occurrences.index(stored.occurrence) + 1])
    for occurrence, outage in zip(occurrences, outages, strict=True):
        if occurrence not in known and outage.noticed_at > since:
            alert, text = Alert(node_id=node.id, node_name=name), _describe_outage(tx, outage)
            yield observation(topic, occurrence, alert, "node.outage", f"server {name} {text}")


def _describe_outage(tx: ReadTx, outage: api.NodeDescription.Outage) -> str:
    cause = f"lost its {outage.source}"
    if outage.source == "host":
        cause = "went down without a clean stop of swarmd, as in a power cut or a kernel crash"
    members = filter(None, map(tx.services.get, outage.service_ids))
    names = sorted(service.spec.annotations.name for service in members)[:_MAX_OUTAGE_NAMES]
    affected = counted(outage.service_count, "program")
    if names:
        affected += f": {', '.join(names)}"
    if 0 < len(names) < outage.service_count:
        affected += f" and {outage.service_count - len(names)} more"
    return f"{cause}; last known alive at {format_time(outage.alive_at)}; this stopped {affected}"


def observe_roll(roll: UnfinishedRoll | None) -> Observation:
    """Return the alert for an abandoned roll, or its end if there is none."""
    if roll is None:
        return observation("roll/", RESOLVED, Alert(), "roll.resumed", "the roll was resumed")
    text = f"{roll.description}; to finish it, repeat its `{roll.command}` command"
    return observation("roll/", roll.id, Alert(), "roll.abandoned", text)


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


def observe_manager(node: api.Node, *, is_absent: bool) -> Observation:
    """Return the alert for a manager that stays out of the quorum, or the end of that."""
    name = node.description.hostname or node.id
    topic, alert = f"{MANAGER_PROBLEM}/{node.id}", Alert(node_id=node.id, node_name=name)
    if not is_absent:
        text = f"server {name} no longer has a manager problem"
        return observation(topic, RESOLVED, alert, "node.problem-resolved", text)
    text = (
        f"server {name} is degraded: its manager is unreachable; see `swarmd status` on that host"
    )
    return observation(topic, "active", alert, "node.degraded", text)


def _node_problem(node_id: str, name: str, kind: ProblemKind, message: str) -> Observation:
    topic, alert = f"{PROBLEM}{kind}/{node_id}", Alert(node_id=node_id, node_name=name)
    if not message:
        text = f"server {name} no longer has a {_PROBLEM_NAMES.get(kind, kind)} problem"
        return observation(topic, RESOLVED, alert, "node.problem-resolved", text)
    event, state = (
        ("node.warning", "has a warning") if kind.is_warning else ("node.degraded", "is degraded")
    )
    return observation(topic, "active", alert, event, f"server {name} {state}: {message}")


def is_orphaned(tx: ReadTx, topic: AlertTopic) -> bool:
    """Return whether the subject of a topic no longer exists."""
    name, _, object_id = topic.id.partition("/")
    if name.startswith(DOMAIN):
        domain = tx.domains.get(name.removeprefix(DOMAIN))
        if domain is None or domain.service_id != object_id:
            return True
    return bool(object_id) and (tx.services.get(object_id) or tx.nodes.get(object_id)) is None


def observe_removal(tx: ReadTx, topic: AlertTopic) -> Iterator[Observation]:
    """Yield the end of a lasting problem whose service, domain or node has been removed."""
    kind, alert = topic.id.partition("/")[0], Alert()
    alert.CopyFrom(topic.latest)
    name = alert.service_name or alert.node_name
    if kind.startswith(PROBLEM):
        kind = "node"
    elif kind.startswith(DOMAIN) and tx.services.get(alert.service_id):
        kind, name = "domain", kind.removeprefix(DOMAIN)
    elif kind.startswith(DOMAIN):
        kind = HEALTH
    if kind in (HEALTH, "node", "domain"):
        message = f"{'server' if kind == 'node' else kind} {name} was removed"
        yield observation(topic.id, RESOLVED, alert, f"{kind}.removed", message)


def observe_domain(tx: ReadTx, domain: Domain) -> Iterator[Observation]:
    """Yield whether a domain's certificate cannot be obtained or renewed.

    The alert repeats once in each of the last days before the certificate expires.
    """
    if (service := tx.services.get(domain.service_id)) is None or not tx.domains.get(domain.id):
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


def observe_status(tx: ReadTx, service: api.Service) -> Iterator[Observation]:
    """Yield the rollback or failed update that a service's status records."""
    name, status = service.spec.annotations.name, service.update_status
    if runs.is_scheduled(service):
        return
    started = str(times.seconds(status.started_at))
    message = f"service {name}: {status.message}"
    # After a rollback, only the tasks show which release has failed.
    own = tx.tasks.find(by.service(service.id))
    release = release_of(max(own, key=lambda task: task.spec_version.index) if own else service)
    if status.state in _ROLLBACK:
        topic = f"rollback/{service.id}"
        yield observation(
            topic, started, about(service), "update.rolled-back", message, release=release
        )
    # A canary that waits for promotion is paused too, but not because of a failure.
    if services.update_paused(service) and UpdateCondition.TASK_FAILED.holds(status):
        topic, occurrence = f"update/{service.id}", f"{started} {status.state}"
        release += f" {status.state}"  # A failed rollback is no repeat of the failed update.
        yield observation(
            topic, occurrence, about(service), "update.failed", message, release=release
        )


def job_failure(service: api.Service, reason: str) -> Observation:
    message = f"job {service.spec.annotations.name} {reason}"
    run = runs.last(service) or runs.Run()
    occurrence = f"{run.number} {run.started_at}" if run.cause == run.BOOT else str(run.number)
    topic, release = f"job/{service.id}", str(run.revision)
    return observation(topic, occurrence, about(service), "job.failed", message, release=release)


def observe_run(service: api.Service, since: float) -> Iterator[Observation]:
    """Yield the failure of a job's newest finished run, unless it ended before `since`."""
    run = runs.last(service)
    if run and run.outcome in runs.FAILURES and run.ended_at >= since:
        text = f"run {run.number} {describe(run)}" if runs.is_scheduled(service) else describe(run)
        yield job_failure(service, text)


def default_severity(event: str) -> str:
    return CRITICAL if event in _CRITICAL_EVENTS else WARNING


def about(service: api.Service) -> Alert:
    return Alert(service_id=service.id, service_name=service.spec.annotations.name)


def observation(
    topic: str, occurrence: str, alert: Alert, event: str, message: str, *, release: str = ""
) -> Observation:
    alert.event, alert.resolved = event, occurrence == RESOLVED
    alert.severity = default_severity(event)
    alert.message = plain(sanitize(message))[:_MAX_MESSAGE_CHARS]
    if command := _COMMANDS.get(event):
        alert.message += f"; see `swarmctl {command} {alert.service_name}`"
    return Observation(topic, occurrence, alert, release)

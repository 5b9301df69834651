"""Express alerts in the terms of Alertmanager's API.

Alertmanager identifies an alert by its labels, so the labels of a lasting problem depend on its
topic and not on the event. Such an alert has no end time: it expires after Alertmanager's
`resolve_timeout` unless it is sent again. Any other event is a separate alert with a fixed end.
"""

import json
import re
from collections.abc import Sequence
from dataclasses import replace
from typing import Final

from swarmd.rules.scheduling.node_problems import ProblemKind
from swarmd.store import ReadTx
from workers.manager.reports.alerts import detection, notices
from workers.manager.reports.alerts.notices import Notice
from workers.manager.reports.alerts.targets import Message
from workers.manager.reports.alerts.text import format_time, sanitize

REFRESH_SECONDS: Final = 60.0
# Longer than the default `group_interval`, or an event could end before it is notified.
EVENT_SECONDS: Final = 900.0
_LASTING: Final[dict[str, dict[str, str]]] = {
    detection.HEALTH: {"alertname": "SwarmdServiceFailing", "severity": "critical"},
    "node": {"alertname": "SwarmdNodeDown"},
    "rescheduling": {"alertname": "SwarmdReschedulingPaused", "severity": "critical"},
    detection.MANAGER_PROBLEM: {"alertname": "SwarmdNodeProblem", "kind": "manager"},
    "roll": {"alertname": "SwarmdRollAbandoned", "severity": "warning"},
} | {
    f"{detection.PROBLEM}{kind}": {
        "alertname": "SwarmdNodeProblem",
        "severity": "warning" if kind.is_warning else "critical",
        "kind": kind,
    }
    for kind in ProblemKind
}
"""The labels of the topics that end with a resolution, by the name of the topic."""


def active(tx: ReadTx) -> list[Notice]:
    """Return the problems that must be sent again so that they do not expire."""
    found = []
    for topic in tx.alerts.find():
        if _lasting_labels(topic.id) and topic.firing_severity:
            notice = notices.of(tx, topic.latest, topic.id)
            text = f"{notice.text}, but it may not last" if notice.is_resolved else notice.text
            found.append(
                replace(notice, status="firing", severity=topic.firing_severity, text=text)
            )
    return found


def encode(batch: Sequence[Notice], now: float) -> Message:
    """Return the request for `POST /api/v2/alerts`."""
    ended = [
        replace(notice, status="resolved", severity=notice.replaced_severity)
        for notice in batch
        if notice.replaced_severity
    ]
    return Message(json.dumps([_alert(notice, now) for notice in (*ended, *batch)]).encode())


def _lasting_labels(topic: str) -> dict[str, str] | None:
    name = topic.partition("/")[0]
    if name.startswith(detection.DOMAIN):
        domain = sanitize(name.removeprefix(detection.DOMAIN))
        return {"alertname": "SwarmdDomainFailed", "severity": "warning", "domain": domain}
    return _LASTING.get(name)


def _alert(notice: Notice, now: float) -> dict[str, object]:
    period = {"endsAt" if notice.is_resolved else "startsAt": notice.time}
    labels = _lasting_labels(notice.topic)
    if labels is None:
        name = "".join(map(str.capitalize, re.split(r"\W", notice.event)))
        labels = {"alertname": f"Swarmd{name}", "alert_id": notice.id}
        period.setdefault("endsAt", format_time(now + EVENT_SECONDS))
    # Alertmanager's templates copy labels into chat messages.
    subject = {
        "cluster_id": notice.cluster_id,
        "service": sanitize(notice.service),
        "service_id": notice.service_id,
        "node": sanitize(notice.node),
        "node_id": notice.node_id,
    }
    return {
        "labels": {"severity": notice.severity}
        | labels
        | {name: value for name, value in subject.items() if value},
        "annotations": {"summary": notice.text, "event": notice.event},
        **period,
    }

"""Decide which observations become alerts.

Each event of a topic is sent at most once per interval. Occurrences in between are counted, and the
topic's latest state is sent when the interval ends, so the last alert always matches the cluster.
"""

from swarmd.api import times
from swarmd.api.protos.alerts_pb2 import Alert, AlertTopic
from workers.manager.reports.alerts.detection import Observation, default_severity


def is_news(topic: AlertTopic | None, observation: Observation) -> bool:
    """Return whether the observation is a new problem, or the end of a recorded one."""
    if topic is None or not topic.occurrence:
        return not observation.alert.resolved
    return topic.occurrence != observation.occurrence


def record(topic: AlertTopic, observation: Observation, now: float) -> None:
    """Count the observation if it is news."""
    if is_news(topic, observation):
        topic.occurrence = observation.occurrence
        topic.latest.CopyFrom(observation.alert)
        topic.latest.at.CopyFrom(times.timestamp(now))
        topic.unsent[observation.alert.event] += 1


def is_due(topic: AlertTopic, now: float, interval: float) -> bool:
    """Return whether the topic has an alert to send now."""
    sent_at = topic.sent_at.get(_interval_key(topic.latest))
    # A time in the future means that the clock was set back, which must not silence alerts.
    return bool(topic.unsent) and (sent_at is None or abs(now - sent_at) >= interval)


def take(topic: AlertTopic, now: float) -> Alert:
    """Return the topic's alert and mark it as sent."""
    topic.latest.count = topic.unsent[topic.latest.event]
    topic.unsent.clear()
    topic.sent_at[_interval_key(topic.latest)] = now
    alert = Alert()
    alert.CopyFrom(topic.latest)
    if alert.resolved:
        alert.severity = topic.firing_severity or alert.severity
    elif topic.firing_severity != alert.severity:
        alert.replaced_severity = topic.firing_severity
    topic.firing_severity = "" if alert.resolved else alert.severity
    return alert


def _interval_key(alert: Alert) -> str:
    """Keep a warning from delaying the critical alert with the same event."""
    is_default = alert.severity == default_severity(alert.event)
    return alert.event if is_default else f"{alert.event} {alert.severity}"

"""Decide which observations become alerts, as a pure function of them and the time.

A topic has the latest state of one aspect of a service or node, which is its subject.

- The first event of its kind for a release is sent at once. So is a problem that is worse than
  what the receivers know, such as one that returns after its recovery was sent.
- A repeat is held, and the wait doubles each time. For a recovery, the wait is the time for which
  it must last, so a problem that keeps returning stays one problem.
- Before an alert is sent, so are the older problems of its subject that are being held.
"""

from collections.abc import Callable, Iterable, Iterator
from dataclasses import dataclass
from typing import Final, TypeAlias

from swarmd.api import times
from swarmd.api.protos.alerts_pb2 import Alert, AlertTopic
from workers.manager.reports.alerts.detection import CRITICAL, HEALTH, Observation

_MAX_DOUBLINGS: Final = 5
_MAX_KEYS: Final = 16
_STEP_SECONDS: Final = 1e-5  # keeps the order of the observations of one moment
_Sent: TypeAlias = Iterator[tuple[str, Alert]]
"""Alerts with the IDs of their topics, in the order in which they must be delivered."""


def subject_of(topic_id: str) -> str:
    """Return the ID of the topic's service or node, or "" for the cluster."""
    return topic_id.partition("/")[2]


def is_news(topic: AlertTopic | None, observation: Observation) -> bool:
    """Return whether the observation is a new problem, or the end of a recorded one."""
    if topic is None or not topic.occurrence:
        return not observation.alert.resolved
    if topic.occurrence != observation.occurrence:
        return True
    if observation.alert.resolved:  # A stop or removal replaces a recovery that is being held.
        return bool(topic.unsent) and topic.latest.event != observation.alert.event
    return topic.id.startswith(f"{HEALTH}/") and not has_release(topic, observation)


def has_release(topic: AlertTopic, observation: Observation) -> bool:
    """Return whether both concern the same release. Versions before 0.9.0 did not record it."""
    return topic.release in ("", observation.release)


def seconds_held(topic: AlertTopic, now: float, interval: float) -> float:
    """Return how much longer the topic's latest alert has to wait."""
    alert, key = topic.latest, _key(topic.latest, topic.release)
    is_worse = not topic.firing_severity or alert.severity == CRITICAL != topic.firing_severity
    is_final = alert.event.endswith((".stopped", ".removed"))
    if key not in topic.sent_at or is_final or (is_worse and not alert.resolved):
        return 0.0
    since = times.seconds(alert.at) if alert.resolved else topic.sent_at[key]
    wait: float = interval * 2 ** min(topic.repeats.get(key, 0), _MAX_DOUBLINGS)
    return max(0.0, wait - abs(now - since))  # a clock that was set back must not silence alerts


@dataclass(frozen=True, slots=True)
class Subject:
    """The topics of one service or node, by ID. `advance` changes them."""

    topics: dict[str, AlertTopic]
    interval: float
    is_back: Callable[[Alert], bool]
    """Returns whether a recovery has stopped being true, although no problem was observed yet."""

    def advance(self, observations: Iterable[Observation], now: float) -> _Sent:
        """Record the observations, and yield the alerts that are due."""
        for observation in observations:
            topic = self.topics.setdefault(observation.topic, AlertTopic(id=observation.topic))
            if is_news(topic, observation):
                now += _STEP_SECONDS
                yield from self._record(topic, observation, now)
                yield from self._send_if_due(topic, now)
        for topic in self._held():
            yield from self._send_if_due(topic, now)

    def send(self, topic: AlertTopic, now: float) -> _Sent:
        """Yield the topic's held alert without further delay, after the older problems."""
        if not topic.unsent:
            return
        if topic.latest.resolved:  # It has lasted until now.
            topic.latest.at.CopyFrom(times.timestamp(now))
        for other in self._held():
            is_newer = _time(topic) < _time(other) <= now + 1  # else the clock was set back
            if other is topic or other.latest.resolved or is_newer:
                continue
            if (other.latest.event, topic.latest.event) == ("service.exited", "service.crash-loop"):
                other.unsent.clear()  # The loop consists of these crashes.
            else:
                yield _take(other, now)
        yield _take(topic, now)

    def _held(self) -> list[AlertTopic]:
        return sorted((topic for topic in self.topics.values() if topic.unsent), key=_time)

    def _record(self, topic: AlertTopic, observation: Observation, now: float) -> _Sent:
        is_first = _key(observation.alert, observation.release) not in topic.sent_at
        if is_first and not topic.latest.resolved and not observation.alert.resolved:
            yield from self.send(topic, now)  # or it would be counted for the new release
        if abs(now - _time(topic)) >= self.interval * 2**_MAX_DOUBLINGS:
            topic.sent_at.clear()
            topic.repeats.clear()
        topic.occurrence, topic.release = observation.occurrence, observation.release
        topic.latest.CopyFrom(observation.alert)
        topic.latest.at.CopyFrom(times.timestamp(now))
        topic.unsent[observation.alert.event] += 1

    def _send_if_due(self, topic: AlertTopic, now: float) -> _Sent:
        if seconds_held(topic, now, self.interval) == 0 and not self.is_back(topic.latest):
            yield from self.send(topic, now)


def _take(topic: AlertTopic, now: float) -> tuple[str, Alert]:
    """Return the topic's alert and mark it as sent."""
    topic.latest.count = topic.unsent[topic.latest.event]
    topic.unsent.clear()
    key = _key(topic.latest, topic.release)
    if key in topic.sent_at:
        topic.repeats[key] += 1
    topic.sent_at[key] = now
    others = sorted((at, other) for other, at in topic.sent_at.items() if other != key)
    for _, old in others[:-_MAX_KEYS]:
        del topic.sent_at[old]
        topic.repeats.pop(old, None)
    alert = Alert()
    alert.CopyFrom(topic.latest)
    if alert.resolved:
        alert.severity = topic.firing_severity or alert.severity
    elif topic.firing_severity != alert.severity:
        alert.replaced_severity = topic.firing_severity
    topic.firing_severity = "" if alert.resolved else alert.severity
    return topic.id, alert


def _key(alert: Alert, release: str) -> str:
    return f"{alert.event} {release}".rstrip()


def _time(topic: AlertTopic) -> float:
    return times.seconds(topic.latest.at)

"""The leader component that watches the store and queues alerts."""

import asyncio
import math
from collections.abc import Iterable, Sequence
from functools import partial
from random import Random
from typing import Any, Final

from swarmd import api
from swarmd.api import nodes, times
from swarmd.api.protos.alerts_pb2 import AlertDelivery
from swarmd.api.protos.governor_pb2 import Breaker
from swarmd.api.protos.node_loss_pb2 import Pause
from swarmd.api.protos.proxy_pb2 import Domain
from swarmd.api.protos.settings_pb2 import Setting
from swarmd.common import ids
from swarmd.common.clock import Clock
from swarmd.common.concurrency import first_of, wait_event
from swarmd.common.logs import fields, get_logger
from swarmd.errors import SwarmError
from swarmd.rules.lifecycle import task_restarts
from swarmd.rules.replicas import failures, slots
from swarmd.rules.replicas.state import STALL_SECONDS
from swarmd.rules.replicas.summary import Summary
from swarmd.rules.scheduling import node_problems
from swarmd.store import Committed, Deleted, Event, ReadTx, Select, Store, Updated, Watcher, WriteTx
from workers.manager.common import cluster_settings
from workers.manager.common.guard import Guard, SkippedError
from workers.manager.common.loop import Deadlines
from workers.manager.reports.alerts import delivery, detection, grouping, outages
from workers.manager.reports.alerts.detection import Observation
from workers.manager.reports.condition import abandoned_rolls
from workers.manager.reports.condition.warnings import is_absent_manager
from workers.manager.reports.states import StateCache

log = get_logger(__name__)

_POLL_SECONDS: Final = 2.0  # only while a service is recovering
_MIN_PAUSE_SECONDS: Final = 0.2
_PAUSE_FACTOR: Final = 20  # limits the scans of large services to 5% of the leader's time
_RETRY_SECONDS: Final = 10.0
_ROLL_SECONDS: Final = 60.0  # for its client to reach a new leader, or its operator to resume it


class AlertMonitor:
    """The only writer of alert topics."""

    def __init__(self, store: Store, clock: Clock, rng: Random) -> None:
        self._store = store
        self._clock = clock
        self._rng = rng
        self._guard = Guard("AlertMonitor", store)
        self._news: list[Observation] = []
        self._changing: set[str] = set()
        """The topics whose news is not stored yet."""
        self._services_to_check: set[str] = set()
        self._changed = asyncio.Event()
        self._states = StateCache(store)
        self._timers: dict[str, outages.Timers] = {}
        self._rechecks = Deadlines()
        self._awaited_agents = Deadlines()
        self._awaited_nodes = Deadlines()
        self._awaited_managers = Deadlines()
        self._rolls = Deadlines()

    async def run(self) -> None:
        """Queue alerts until cancelled."""
        await self._store.follow(self._follow_settings, Select(Setting))

    async def _follow_settings(self, watcher: Watcher) -> None:
        while True:
            tx = self._store.view()
            if not delivery.targets(tx):
                await self._store.batch(
                    [partial(_delete_topic, topic_id=topic.id) for topic in tx.alerts.find()]
                )
                await watcher.next()
                continue
            self._timers.clear()
            await first_of(
                self._guard.follow(
                    self._follow_cluster, Select(api.Task, where=self._is_relevant), *_SELECTS
                ),
                self._write_loop(),
                self._wait_for_no_target(watcher),
            )

    async def _wait_for_no_target(self, watcher: Watcher) -> None:
        while delivery.targets(self._store.view()):
            await watcher.next()

    async def _follow_cluster(self, watcher: Watcher) -> None:
        self._scan()
        async for events in watcher:
            for event in events:
                with self._guard:
                    self._handle(event)
            self._changed.set()

    def _scan(self) -> None:
        """Observe everything, to catch up with the time in which no leader was watching."""
        tx = self._store.view()
        since = delivery.enabled_at(tx, self._clock.now())
        for node in tx.nodes.find():
            with self._guard:
                self._observe_node(node)
        for service in tx.services.find():
            self._services_to_check.add(service.id)
            with self._guard:
                self._observe(detection.observe_run(service, since))
                if times.seconds(service.meta.updated_at) > since:
                    self._observe(detection.observe_status(tx, service))
                self._observe_crashes(outages.observe_missed_exit(tx, service, since))
        for domain in tx.domains.find():
            with self._guard:
                self._observe(detection.observe_domain(tx, domain))
        self._observe([detection.observe_rescheduling(tx, self._clock.now())])
        self._observe_roll()
        self._changed.set()

    def _is_relevant(self, event: Any) -> bool:
        task = event.object
        is_exit = task.status.local_exits or _is_crash(event)
        return bool(is_exit) or task.service_id not in self._services_to_check

    def _handle(self, event: Event) -> None:
        """Observe the event's own object, because the store may already have a later state."""
        if isinstance(event, Committed):
            return
        changed = event.object
        if isinstance(changed, Pause):
            self._observe([detection.observe_rescheduling(self._store.view(), self._clock.now())])
        elif isinstance(changed, api.Task):
            self._services_to_check.add(changed.service_id)
            self._observe_exits(event)
        elif isinstance(changed, api.Resource):
            self._observe_roll()
        elif isinstance(changed, Domain):
            self._observe(detection.observe_domain(self._store.view(), changed))
        elif isinstance(changed, Breaker):
            self._services_to_check.add(changed.id)
        elif isinstance(changed, api.Node):
            self._services_to_check.update(item.id for item in self._store.view().services.find())
            if isinstance(event, Updated):
                self._observe_node(changed, event.old)
        else:
            self._services_to_check.add(changed.id)
            if isinstance(event, Updated):
                self._observe_service(changed, event.old)

    def _observe_service(self, service: api.Service, old: api.Service) -> None:
        if service.update_status != old.update_status:
            self._observe(detection.observe_status(self._store.view(), service))
        if service.runs != old.runs:
            since = delivery.enabled_at(self._store.view(), self._clock.now())
            self._observe(detection.observe_run(service, since))

    def _observe_exits(self, event: Any) -> None:
        service = self._store.view().services.get(event.object.service_id)
        if isinstance(event, Updated) and service:
            self._observe_crashes(outages.observe_local_exits(event.object, event.old, service))
            if _is_crash(event):
                self._observe_crashes([outages.observe_exit(event.object, service)])

    def _observe_crashes(self, crashes: Iterable[Observation]) -> None:
        self._observe(item for item in crashes if self._reported(item) != "service.crash-loop")

    def _observe_node(self, node: api.Node, old: api.Node | None = None) -> None:
        tx = self._store.view()
        since = delivery.enabled_at(tx, self._clock.now())
        self._observe(detection.observe_node(tx, node))
        self._observe(detection.observe_outages(tx, node, since, old))
        is_absent = is_absent_manager(node)
        if nodes.is_ready(node) and not is_absent:
            self._observe([detection.observe_manager(node, is_absent=False)])
        # These times count from this leader's own start, because none may have run before it.
        for deadlines, is_awaited, seconds in (
            (self._awaited_agents, detection.awaits_agent(node), detection.AGENT_SECONDS),
            (self._awaited_nodes, detection.is_down_as_planned(node), STALL_SECONDS),
            (self._awaited_managers, is_absent, detection.AGENT_SECONDS),
        ):
            if not is_awaited:
                deadlines.set(node.id, None)
            elif node.id not in deadlines:
                deadlines.set(node.id, self._clock.monotonic() + seconds)

    def _observe_roll(self) -> None:
        roll = abandoned_rolls.find(self._store.view())
        seconds = roll.abandoned_at - self._clock.now() if roll else 0.0
        if roll is None or seconds > 0:
            self._observe([detection.observe_roll(None)])
        self._rolls.set("", self._clock.monotonic() + max(seconds, _ROLL_SECONDS) if roll else None)

    def _check_deadlines(self) -> None:
        tx, now = self._store.view(), self._clock.monotonic()
        for node in map(tx.nodes.get, self._awaited_agents.take(now)):
            if node and detection.awaits_agent(node):
                self._observe([detection.missing_agent(node)])
        for node in map(tx.nodes.get, self._awaited_nodes.take(now)):
            if node and detection.is_down_as_planned(node):
                self._observe([detection.missing_node(node)])
        for node in map(tx.nodes.get, self._awaited_managers.take(now)):
            if node and is_absent_manager(node):
                self._observe([detection.observe_manager(node, is_absent=True)])
        if self._rolls.take(now) and (roll := abandoned_rolls.find(tx)):
            self._observe([detection.observe_roll(roll)])

    def _reported(self, observation: Observation) -> str:
        """Return the event of the current problem of the observation's service and release."""
        topic = self._store.view().alerts.get(f"{detection.HEALTH}/{observation.alert.service_id}")
        is_current = (
            topic and not topic.latest.resolved and grouping.has_release(topic, observation)
        )
        return topic.latest.event if topic and is_current else ""

    def _observe(self, observations: Iterable[Observation]) -> None:
        for observation in observations:
            stored = self._store.view().alerts.get(observation.topic)
            if observation.topic in self._changing or grouping.is_news(stored, observation):
                self._news.append(observation)
                self._changing.add(observation.topic)

    async def _write_loop(self) -> None:
        while True:
            self._changed.clear()
            started = self._clock.monotonic()
            self._check_deadlines()
            await self._check_services()
            pause = max(_MIN_PAUSE_SECONDS, _PAUSE_FACTOR * (self._clock.monotonic() - started))
            if error := await self._write():
                extra = fields(reason=error, retry_seconds=_RETRY_SECONDS)
                log.warning("failed to store alerts; retrying", extra=extra)
                await self._clock.sleep(_RETRY_SECONDS)
                self._scan()
            await self._clock.sleep(min(pause, _RETRY_SECONDS))
            timers = (
                self._rechecks,
                self._awaited_agents,
                self._awaited_nodes,
                self._awaited_managers,
                self._rolls,
            )
            firsts = filter(None, (deadlines.first for deadlines in timers))
            waits = [max(0.0, first - self._clock.monotonic()) for first in firsts]
            waits += (max(seconds, _POLL_SECONDS) for seconds in self._held().values())
            await wait_event(self._changed, self._clock, min(waits, default=None))

    def _held(self) -> dict[str, float]:
        """Return the seconds until each held alert is due, by topic."""
        tx, now = self._store.view(), self._clock.now()
        interval = cluster_settings.read(tx).alert_interval
        held = (topic for topic in tx.alerts.find() if topic.unsent)
        return {topic.id: grouping.seconds_held(topic, now, interval) for topic in held}

    async def _check_services(self) -> None:
        self._services_to_check.update(self._rechecks.take(self._clock.monotonic()))
        service_ids, self._services_to_check = sorted(self._services_to_check), set()
        timers = {key: self._timers.pop(key, outages.Timers()) for key in service_ids}
        for summary in await self._states.read(self._clock.now(), service_ids):
            self._timers[summary.service.id] = timers[summary.service.id]
            with self._guard:
                self._check(summary)

    def _check(self, summary: Summary) -> None:
        tx, now, monotonic = self._store.view(), self._clock.now(), self._clock.monotonic()
        service_id = summary.service.id
        topic = tx.alerts.get(f"{detection.HEALTH}/{service_id}")
        is_active = topic is not None and not topic.latest.resolved
        seconds = self._timers[service_id].update(summary, monotonic, is_reported=is_active)
        found = outages.observe_state(summary, is_down=seconds <= 0, stable_at=_stable_at(tx, now))
        if found and found.alert.event == "service.down" and self._reported(found):
            found = None
        self._observe([*outages.observe_job(summary), *filter(None, [found])])
        waits = [seconds if seconds > 0 else math.inf, summary.expires_at - now]
        if is_active and not found and seconds == math.inf and summary.running:
            waits.append(_POLL_SECONDS)  # until its tasks are stable
        first = max(min(waits), _MIN_PAUSE_SECONDS)
        self._rechecks.set(service_id, monotonic + first if first < math.inf else None)

    async def _write(self) -> SwarmError | None:
        """Store the news and queue the alerts that are due. Return the first error."""
        tx, now = self._store.view(), self._clock.now()
        observations, self._news = self._news, []
        stored: dict[str, list[str]] = {}
        due = [topic_id for topic_id, seconds in self._held().items() if seconds == 0]
        for topic in tx.alerts.find():
            stored.setdefault(grouping.subject_of(topic.id), []).append(topic.id)
            if detection.is_orphaned(tx, topic):
                observations += detection.observe_removal(tx, topic)
                due.append(topic.id)
        news: dict[str, list[Observation]] = {grouping.subject_of(key): [] for key in due}
        for observation in observations:
            news.setdefault(grouping.subject_of(observation.topic), []).append(observation)
        # The alerts of one commit are sent in the order of their IDs.
        new_ids = sorted(ids.new_id(self._rng) for _ in news)
        results = await self._guard.batch(
            [
                partial(_update_subject, stored.get(subject, ()), news[subject], now, new_id)
                for subject, new_id in zip(news, new_ids, strict=True)
            ]
        )
        # Only now, so that `_observe` misses no recovery during the write.
        self._changing = {observation.topic for observation in self._news}
        await delivery.trim(self._store)
        errors = (result for result in results if isinstance(result, SwarmError))
        return next((error for error in errors if not isinstance(error, SkippedError)), None)


def _update_subject(
    topic_ids: Iterable[str], news: Sequence[Observation], now: float, new_id: str, tx: WriteTx
) -> None:
    subject = grouping.Subject(
        {topic_id: tx.alerts.copy(topic_id) for topic_id in topic_ids},
        cluster_settings.read(tx).alert_interval,
        partial(outages.is_back, tx, now, _stable_at(tx, now)),
    )
    sent = list(subject.advance(news, now))
    for topic in [item for item in subject.topics.values() if detection.is_orphaned(tx, item)]:
        sent += subject.send(topic, now)
        _delete_topic(tx, subject.topics.pop(topic.id).id)
    for topic in subject.topics.values():
        if topic.occurrence and topic != (old := tx.alerts.get(topic.id)):
            (tx.alerts.create if old is None else tx.alerts.update)(topic)
    for number, (topic_id, alert) in enumerate(sent):
        alert.id = f"{new_id}-{number}"
        for target in delivery.targets(tx):
            delivery_id = f"{new_id}-{number:06}-{target}"
            tx.deliveries.create(
                AlertDelivery(id=delivery_id, target=target, alert=alert, topic=topic_id)
            )


def _stable_at(tx: ReadTx, now: float) -> float:
    return now - min(task_restarts.STABLE_SECONDS, cluster_settings.read(tx).alert_interval)


def _delete_topic(tx: WriteTx, topic_id: str) -> None:
    if tx.alerts.get(topic_id) is not None:
        tx.alerts.delete(topic_id)


def _is_crash(event: Any) -> bool:
    """Return whether a task has just crashed. If it stays down, `service.failed` reports that."""
    is_failure = isinstance(event, Updated) and failures.has_crashed(event.object)
    return is_failure and not failures.has_failed(event.old) and slots.may_restart(event.object)


def _changes_node_state(event: Any) -> bool:
    return (
        isinstance(event, Deleted)
        or event.object.status != event.old.status
        or event.object.spec != event.old.spec
        or is_absent_manager(event.object) != is_absent_manager(event.old)
        or event.object.description.outages != event.old.description.outages
        or node_problems.of(event.object).keys() != node_problems.of(event.old).keys()
    )


_SELECTS: Final[Sequence[Select[Any]]] = (
    Select(api.Node, actions={Updated, Deleted}, where=_changes_node_state),
    Select(api.Service),
    Select(Breaker),
    Select(Pause),
    Select(Domain),
    Select(api.Resource),
)

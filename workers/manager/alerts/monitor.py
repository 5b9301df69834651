"""The leader component that watches the store and queues alerts."""

import asyncio
from collections import defaultdict
from collections.abc import Iterable, Sequence
from functools import partial
from random import Random
from typing import Any, Final

from swarmd import api, ids
from swarmd.api import times
from swarmd.api.lifecycle import restarts
from swarmd.api.protos.alerts_pb2 import AlertDelivery, AlertTopic
from swarmd.api.protos.governor_pb2 import Breaker
from swarmd.api.protos.node_loss_pb2 import Pause
from swarmd.api.protos.proxy_pb2 import Domain
from swarmd.api.protos.settings_pb2 import Setting
from swarmd.api.scheduling import node_problems
from swarmd.clock import Clock
from swarmd.concurrency import first_of, iter_cooperatively, wait_event
from swarmd.errors import SwarmError
from swarmd.logs import fields, get_logger
from swarmd.store import Committed, Deleted, Event, ReadTx, Select, Store, Updated, Watcher, WriteTx
from workers.manager import cluster_settings
from workers.manager.alerts import delivery, detection, grouping
from workers.manager.alerts.detection import Observation
from workers.manager.guard import Guard, SkippedError

log = get_logger(__name__)

_POLL_SECONDS: Final = 2.0  # only while a service is failing or an alert is being grouped
_MIN_PAUSE_SECONDS: Final = 0.2
_PAUSE_FACTOR: Final = 20  # limits the scans of large services to 5% of the leader's time
_RETRY_SECONDS: Final = 10.0


class AlertMonitor:
    """The only writer of alert topics."""

    def __init__(self, store: Store, clock: Clock, rng: Random) -> None:
        self._store = store
        self._clock = clock
        self._rng = rng
        self._guard = Guard("AlertMonitor", store)
        self._news: dict[str, list[Observation]] = defaultdict(list)
        self._services_to_check: set[str] = set()
        self._changed = asyncio.Event()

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
            await first_of(
                self._guard.follow(self._follow_cluster, *_SELECTS),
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
                self._observe(detection.observe_node(node))
        for service in tx.services.find():
            self._services_to_check.add(service.id)
            if times.seconds(service.meta.updated_at) > since:
                with self._guard:
                    self._observe(detection.observe_status(service))
        for domain in tx.domains.find():
            with self._guard:
                self._observe(detection.observe_domain(tx, domain))
        self._observe([detection.observe_rescheduling(tx, self._clock.now())])
        self._changed.set()

    def _handle(self, event: Event) -> None:
        """Observe the event's own object, because the store may already have a later state."""
        if isinstance(event, Committed):
            return
        changed = event.object
        if isinstance(changed, Pause):
            self._observe([detection.observe_rescheduling(self._store.view(), self._clock.now())])
        elif isinstance(changed, api.Task):
            self._services_to_check.add(changed.service_id)
        elif isinstance(changed, Domain):
            self._observe(detection.observe_domain(self._store.view(), changed))
        elif isinstance(changed, Breaker):
            self._services_to_check.add(changed.id)
        elif isinstance(event, Updated) and isinstance(changed, api.Node):
            self._observe(detection.observe_node(changed))
        elif isinstance(event, Updated):
            self._observe(detection.observe_status(changed))

    def _observe(self, observations: Iterable[Observation]) -> None:
        for observation in observations:
            stored = self._store.view().alerts.get(observation.topic)
            if observation.topic in self._news or grouping.is_news(stored, observation):
                self._news[observation.topic].append(observation)

    async def _write_loop(self) -> None:
        while True:
            self._changed.clear()
            started = self._clock.monotonic()
            await self._check_services()
            pause = max(_MIN_PAUSE_SECONDS, _PAUSE_FACTOR * (self._clock.monotonic() - started))
            if error := await self._write():
                extra = fields(reason=error, retry_seconds=_RETRY_SECONDS)
                log.warning("failed to store alerts; retrying", extra=extra)
                await self._clock.sleep(_RETRY_SECONDS)
                self._scan()
            await self._clock.sleep(min(pause, _RETRY_SECONDS))
            topics = self._store.view().alerts.find()
            failing = {topic.latest.service_id for topic in topics if _awaits_recovery(topic)}
            self._services_to_check |= failing
            must_poll = failing or any(topic.unsent for topic in topics)
            await wait_event(self._changed, self._clock, _POLL_SECONDS if must_poll else None)

    async def _check_services(self) -> None:
        service_ids, self._services_to_check = sorted(self._services_to_check), set()
        async for service_id in iter_cooperatively(service_ids, 10):
            tx = self._store.view()
            if (service := tx.services.get(service_id)) is not None:
                stable = min(restarts.STABLE_SECONDS, cluster_settings.read(tx).alert_interval)
                now = self._clock.now()
                since = delivery.enabled_at(tx, now)
                with self._guard:
                    self._observe(
                        detection.observe_tasks(
                            tx, service, now, stable_seconds=stable, since=since
                        )
                    )

    async def _write(self) -> SwarmError | None:
        """Store the news and queue the alerts that are due. Return the first error."""
        tx, now = self._store.view(), self._clock.now()
        interval = cluster_settings.read(tx).alert_interval
        # The topics stay in `_news` during the write, so that `_observe` misses no recovery.
        news = dict(self._news)
        self._news.update({topic_id: [] for topic_id in news})
        for topic in tx.alerts.find():
            if _is_orphaned(tx, topic):
                news.setdefault(topic.id, []).extend(detection.observe_removal(topic))
            elif grouping.is_due(topic, now, interval):
                news.setdefault(topic.id, [])
        results = await self._guard.batch(
            [
                partial(_update_topic, topic_id, observations, now, ids.new_id(self._rng))
                for topic_id, observations in news.items()
            ]
        )
        for topic_id in [topic_id for topic_id, later in self._news.items() if not later]:
            del self._news[topic_id]
        await delivery.trim(self._store)
        errors = (result for result in results if isinstance(result, SwarmError))
        return next((error for error in errors if not isinstance(error, SkippedError)), None)


def _update_topic(
    topic_id: str, observations: Sequence[Observation], now: float, new_id: str, tx: WriteTx
) -> None:
    old = tx.alerts.get(topic_id)
    topic = AlertTopic(id=topic_id) if old is None else tx.alerts.copy(topic_id)
    interval = cluster_settings.read(tx).alert_interval
    for number, observation in enumerate(observations or [None]):
        if observation is not None:
            grouping.record(topic, observation, now)
        if grouping.is_due(topic, now, interval):
            alert = grouping.take(topic, now)
            alert.id = f"{new_id}-{number}"
            for target in delivery.targets(tx):
                delivery_id = f"{new_id}-{number:06}-{target}"
                tx.deliveries.create(
                    AlertDelivery(id=delivery_id, target=target, alert=alert, topic=topic_id)
                )
    if _is_orphaned(tx, topic):
        _delete_topic(tx, topic_id)
    elif topic.occurrence and topic != old:
        (tx.alerts.create if old is None else tx.alerts.update)(topic)


def _delete_topic(tx: WriteTx, topic_id: str) -> None:
    if tx.alerts.get(topic_id) is not None:
        tx.alerts.delete(topic_id)


def _is_orphaned(tx: ReadTx, topic: AlertTopic) -> bool:
    object_id = topic.id.partition("/")[2]
    return bool(object_id) and (tx.services.get(object_id) or tx.nodes.get(object_id)) is None


def _awaits_recovery(topic: AlertTopic) -> bool:
    return topic.id.startswith(f"{detection.HEALTH}/") and not topic.latest.resolved


def _is_failure(event: Any) -> bool:
    return detection.has_failed(event.object) or detection.is_withdrawn(event.object)


def _changes_node_state(event: Any) -> bool:
    return (
        isinstance(event, Deleted)
        or event.object.status.state != event.old.status.state
        or node_problems.of(event.object).keys() != node_problems.of(event.old).keys()
    )


def _changes_update_state(event: Any) -> bool:
    return isinstance(event, Deleted) or event.object.update_status != event.old.update_status


_SELECTS: Final[Sequence[Select[Any]]] = (
    Select(api.Task, actions={Updated}, where=_is_failure),
    Select(api.Node, actions={Updated, Deleted}, where=_changes_node_state),
    Select(api.Service, actions={Updated, Deleted}, where=_changes_update_state),
    Select(Breaker),
    Select(Pause),
    Select(Domain),
)

"""Send queued alerts to their target, in order and within its rate limit, and retry failures."""

import asyncio
import logging
import math
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass
from functools import partial
from itertools import islice
from random import Random
from typing import Final

from swarmd.api import nodes, times
from swarmd.api.protos.alerts_pb2 import Alert, AlertDelivery
from swarmd.api.protos.settings_pb2 import Setting
from swarmd.common.backoff import Backoff
from swarmd.common.clock import Clock
from swarmd.common.concurrency import wait_event
from swarmd.common.logs import fields, get_logger
from swarmd.errors import SwarmError
from swarmd.rules.settings.cluster_settings import AlertFormat
from swarmd.store import Created, ReadTx, Select, Store, Watcher, WriteTx
from workers.manager.common import cluster_settings
from workers.manager.common.guard import Guard
from workers.manager.reports.alerts import alertmanager, formats, grouping, notices, outages
from workers.manager.reports.alerts.notices import Notice
from workers.manager.reports.alerts.targets import SENDERS, DeliveryError

log = get_logger(__name__)

MAX_QUEUED: Final = 1000
MAX_AGE_SECONDS: Final = 24 * 3600.0
_FIRST_RETRY_SECONDS: Final = 2.0
_MAX_RETRY_SECONDS: Final = 120.0
_MAX_BATCH: Final = 100
_POLL_SECONDS: Final = 2.0  # while a recovery is in doubt
_TAKEOVER_SECONDS: Final = 10.0


@dataclass(frozen=True, slots=True, repr=False)
class Target:
    """A configured webhook or command."""

    name: str
    destination: str
    format: AlertFormat

    async def send(self, batch: Sequence[Notice], now: float) -> float:
        """Send one request, and return the seconds that the target requires before the next.

        Raise DeliveryError with the fix, if one is known.
        """
        message = formats.FORMATS[self.format].encode(batch, now)
        try:
            return await SENDERS[self.name](self.destination, message) or 0.0
        except DeliveryError as error:
            if advice := formats.advice(self.destination, self.format, error.http_status):
                error.args = (f"{error}; {advice}",)
            raise


def targets(tx: ReadTx) -> dict[str, Target]:
    """Return the configured targets by name."""
    settings = cluster_settings.read(tx)
    possible = (
        Target("webhook", settings.alert_webhook, settings.alert_format),
        Target("command", settings.alert_command, AlertFormat.JSON),
    )
    return {target.name: target for target in possible if target.destination}


def enabled_at(tx: ReadTx, now: float) -> float:
    """Return the time since which one of the current targets has been configured."""
    settings = filter(None, (tx.settings.get(f"alert_{name}") for name in SENDERS))
    since = min((times.seconds(setting.meta.created_at) for setting in settings), default=0.0)
    return since if since <= now else 0.0  # a clock that was set back must not silence alerts


def queued(tx: ReadTx, target: str) -> list[AlertDelivery]:
    """Return a target's queue, oldest first."""
    deliveries = (delivery for delivery in tx.deliveries.find() if delivery.target == target)
    return sorted(deliveries, key=lambda delivery: (delivery.meta.version.index, delivery.id))


def undone(queue: Sequence[AlertDelivery]) -> list[AlertDelivery]:
    """Return the recoveries that are followed by a problem of the same topic."""
    problems = {item.topic: n for n, item in enumerate(queue) if not item.alert.resolved}
    ends = ((n, item) for n, item in enumerate(queue) if item.topic and item.alert.resolved)
    return [item for n, item in ends if n < problems.get(item.topic, 0)]


def sendable(
    queue: Sequence[AlertDelivery], is_back: Callable[[Alert], bool]
) -> Iterator[AlertDelivery]:
    """Yield the queue without the recoveries in doubt, and the later alerts of their subjects."""
    blocked = set()
    for item in queue:
        if (subject := grouping.subject_of(item.topic)) in blocked or is_back(item.alert):
            blocked.add(subject)
        else:
            yield item


async def trim(store: Store) -> None:
    """Drop the oldest alerts of a queue that is over its limit."""
    for target in SENDERS:
        if excess := queued(store.view(), target)[:-MAX_QUEUED]:
            extra = fields(target=target, count=len(excess))
            log.warning("the alert queue is full: dropping the oldest alerts", extra=extra)
            await store.batch([partial(_delete, delivery_id=delivery.id) for delivery in excess])


class AlertSender:
    """The leader component that empties the queue of one target."""

    def __init__(self, target: str, store: Store, clock: Clock, rng: Random) -> None:
        self.target = target
        self._store = store
        self._clock = clock
        self._backoff = Backoff(_FIRST_RETRY_SECONDS, _MAX_RETRY_SECONDS, rng)
        self._guard = Guard("AlertSender", store)
        self._changed = asyncio.Event()
        self._started_at = clock.now()
        self._reset()

    def _reset(self) -> None:
        self.error = ""
        """The reason why the last attempt failed, or an empty string."""
        self._attempted = ""
        """The ID of the delivery whose failures the backoff counts."""
        self._refresh_at = self._send_at = 0.0
        self._refilled_at = 0.0
        """When the target will allow a whole burst again, in monotonic time like the others."""

    async def run(self) -> None:
        """Send alerts until cancelled."""
        selects = (Select(AlertDelivery, actions={Created}), Select(Setting))
        async with asyncio.TaskGroup() as group:
            group.create_task(self._store.follow(self._follow, *selects))
            target = None
            while True:
                self._changed.clear()
                previous, target = target, targets(self._store.view()).get(self.target)
                if target != previous:
                    self._reset()
                if seconds := await self._step(target):
                    await wait_event(
                        self._changed, self._clock, None if seconds == math.inf else seconds
                    )

    async def _follow(self, watcher: Watcher) -> None:
        while True:
            self._changed.set()
            await watcher.next()

    async def _step(self, target: Target | None) -> float:
        """Make at most one attempt, and return the seconds until there may be more to do."""
        queue, monotonic = queued(self._store.view(), self.target), self._clock.monotonic()
        oldest = self._clock.now() - MAX_AGE_SECONDS
        expired = [item for item in queue if times.seconds(item.meta.created_at) < oldest]
        self._log(expired, "dropping an alert that has expired")
        if dropped := (expired or undone(queue) if target else queue):
            await self._dequeue(dropped)
            return 0.0
        is_refreshed = target is not None and target.format is AlertFormat.ALERTMANAGER
        if target is None or not (queue or is_refreshed):
            return math.inf
        if self._send_at > monotonic:
            return self._send_at - monotonic
        limit = _MAX_BATCH if formats.FORMATS[target.format].batch_bytes else 1
        if ready := list(islice(sendable(queue, self._is_back), limit)):
            await self._dequeue(await self._deliver(target, ready))
        elif is_refreshed and self._refresh_at <= monotonic:  # An older alert would undo it.
            with self._guard:
                await self._refresh(target)
        else:
            return _POLL_SECONDS if queue else self._refresh_at - monotonic
        return 0.0

    def _is_back(self, alert: Alert) -> bool:
        """Check the recoveries whose problem can return some time before it is observed."""
        if alert.event not in ("service.recovered", "node.recovered"):
            return False
        tx, now = self._store.view(), self._clock.now()
        if abs(now - self._started_at) < _TAKEOVER_SECONDS and any(
            nodes.is_ready(node) and times.seconds(node.meta.updated_at) < self._started_at
            for node in tx.nodes.find()
        ):
            return True  # The dispatcher has yet to discard the previous leader's knowledge.
        with self._guard:
            return outages.is_back(tx, now, math.inf, alert)
        return False

    async def _refresh(self, target: Target) -> None:
        """Send the current problems again, because Alertmanager forgets them otherwise."""
        self._refresh_at = self._clock.monotonic() + alertmanager.REFRESH_SECONDS
        active = alertmanager.active(self._store.view())
        try:
            for start in range(0, len(active), _MAX_BATCH):
                await target.send(active[start : start + _MAX_BATCH], self._clock.now())
                self.error = ""
        except DeliveryError as error:
            self.error, self._send_at = str(error), self._clock.monotonic() + error.retry_after
            log.warning("failed to refresh active alerts; retrying", extra=fields(reason=error))

    async def _deliver(self, target: Target, ready: list[AlertDelivery]) -> list[AlertDelivery]:
        """Send one request, and return the alerts that were accepted or must be dropped."""
        tx, now, limits = self._store.view(), self._clock.now(), formats.FORMATS[target.format]
        if self._attempted != ready[0].id:
            self._attempted = ready[0].id
            self._backoff.reset()
        taken = ready[:1]
        with self._guard:
            batch = limits.batch(notices.of(tx, item.alert, item.topic, now) for item in ready)
            taken = ready[: len(batch)]
            try:
                seconds = await target.send(batch, now)
            except DeliveryError as error:
                self.error, seconds = str(error), max(self._backoff.next(), error.retry_after)
                if self._backoff.failures >= error.max_attempts:
                    self._log(taken, "dropping an alert that the target rejects", reason=error)
                    self._send_at = self._clock.monotonic() + error.retry_after
                    return taken
                message = "failed to send an alert; retrying"
                self._log(taken[:1], message, reason=error, retry_seconds=round(seconds))
                self._send_at = self._clock.monotonic() + seconds
                return []
            self.error, monotonic = "", self._clock.monotonic()
            self._refilled_at = max(self._refilled_at, monotonic) + limits.refill_seconds
            allowed_at = self._refilled_at - (limits.burst - 1) * limits.refill_seconds
            self._send_at = max(monotonic + seconds, allowed_at)
            self._log(taken, "alert sent", logging.INFO)
        return taken

    def _log(
        self,
        items: Sequence[AlertDelivery],
        text: str,
        level: int = logging.WARNING,
        **more: object,
    ) -> None:
        for item in items:
            extra = fields(target=self.target, kind=item.alert.event, alert=item.alert.id, **more)
            log.log(level, text, extra=extra)

    async def _dequeue(self, items: Sequence[AlertDelivery]) -> None:
        """Delete the alerts, retrying so that a full disk does not cause them to be sent again."""
        for item in items:
            while self._store.view().deliveries.get(item.id):
                try:
                    await self._store.update(partial(_delete, delivery_id=item.id))
                except SwarmError as error:
                    extra = fields(reason=error)
                    log.warning("failed to remove an alert from the queue", extra=extra)
                    await self._clock.sleep(self._backoff.next())


def _delete(tx: WriteTx, delivery_id: str) -> None:
    if tx.deliveries.get(delivery_id) is not None:
        tx.deliveries.delete(delivery_id)

"""Send queued alerts to their target, in order, and retry after a failure."""

import asyncio
from dataclasses import dataclass
from functools import partial
from random import Random
from typing import Final

from swarmd.api import times
from swarmd.api.protos.alerts_pb2 import AlertDelivery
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
from workers.manager.reports.alerts import alertmanager, formats, notices
from workers.manager.reports.alerts.notices import Notice
from workers.manager.reports.alerts.targets import SENDERS, DeliveryError, Message

log = get_logger(__name__)

MAX_QUEUED: Final = 1000
MAX_AGE_SECONDS: Final = 24 * 3600.0
_FIRST_RETRY_SECONDS: Final = 2.0
_MAX_RETRY_SECONDS: Final = 120.0
_REFRESH_BATCH: Final = 100


@dataclass(frozen=True, slots=True, repr=False)
class Target:
    """A configured webhook or command."""

    name: str
    destination: str
    format: AlertFormat

    async def send(self, notice: Notice, now: float) -> None:
        """Send a notice once, or raise DeliveryError."""
        await self.send_message(formats.FORMATS[self.format].encode(notice, now))

    async def send_message(self, message: Message) -> None:
        """Send an encoded message once, or raise DeliveryError with the fix, if one is known."""
        try:
            await SENDERS[self.name](self.destination, message)
        except DeliveryError as error:
            if advice := formats.advice(self.destination, self.format, error.http_status):
                raise DeliveryError(f"{error}; {advice}", error.max_attempts) from error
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
        self.error = ""
        """The reason why the last attempt failed, or an empty string."""
        self._store = store
        self._clock = clock
        self._backoff = Backoff(_FIRST_RETRY_SECONDS, _MAX_RETRY_SECONDS, rng)
        self._guard = Guard("AlertSender", store)
        self._has_work = asyncio.Event()
        self._reconfigured = asyncio.Event()
        self._refresh_at = 0.0

    async def run(self) -> None:
        """Send alerts until cancelled."""
        selects = (Select(AlertDelivery, actions={Created}), Select(Setting))
        async with asyncio.TaskGroup() as group:
            group.create_task(self._store.follow(self._follow, *selects))
            while True:
                await wait_event(self._has_work, self._clock, self._seconds_until_refresh())
                self._has_work.clear()
                while queue := queued(self._store.view(), self.target):
                    with self._guard:
                        await self._deliver(queue[0])
                    await self._dequeue(queue[0])
                # Only with an empty queue, so that an older alert cannot undo the refresh.
                if self._seconds_until_refresh() == 0:
                    with self._guard:
                        await self._refresh()

    def _configured(self) -> Target | None:
        return targets(self._store.view()).get(self.target)

    async def _follow(self, watcher: Watcher) -> None:
        target = self._configured()
        while True:
            self._has_work.set()
            await watcher.next()
            previous, target = target, self._configured()
            if target != previous:
                self.error, self._refresh_at = "", 0.0
                self._reconfigured.set()

    def _seconds_until_refresh(self) -> float | None:
        target = self._configured()
        if target is None or target.format is not AlertFormat.ALERTMANAGER:
            return None
        return max(0.0, self._refresh_at - self._clock.monotonic())

    async def _refresh(self) -> None:
        """Send the current problems again, because Alertmanager forgets them otherwise."""
        self._refresh_at = self._clock.monotonic() + alertmanager.REFRESH_SECONDS
        target, active = self._configured(), alertmanager.active(self._store.view())
        assert target is not None
        try:
            for start in range(0, len(active), _REFRESH_BATCH):
                batch = active[start : start + _REFRESH_BATCH]
                await target.send_message(alertmanager.encode(batch, self._clock.now()))
                self.error = ""
        except DeliveryError as error:
            self.error = str(error)
            log.warning("failed to refresh active alerts; retrying", extra=fields(reason=error))

    async def _deliver(self, delivery: AlertDelivery) -> None:
        """Return when the alert has been accepted or must be dropped."""
        self._backoff.reset()
        about = {"target": self.target, "kind": delivery.alert.event, "alert": delivery.alert.id}
        while True:
            tx, target = self._store.view(), self._configured()
            if target is None or tx.deliveries.get(delivery.id) is None:
                return
            if self._clock.now() - times.seconds(delivery.meta.created_at) > MAX_AGE_SECONDS:
                log.warning("dropping an alert that has expired", extra=fields(**about))
                return
            self._reconfigured.clear()
            try:
                await target.send(notices.of(tx, delivery.alert, delivery.topic), self._clock.now())
            except DeliveryError as error:
                self.error, seconds = str(error), max(self._backoff.next(), error.retry_after)
                if self._backoff.failures >= error.max_attempts:
                    extra = fields(**about, reason=error)
                    log.warning("dropping an alert that the target rejects", extra=extra)
                    return
                extra = fields(**about, reason=error, retry_seconds=round(seconds))
                log.warning("failed to send an alert; retrying", extra=extra)
                await wait_event(self._reconfigured, self._clock, seconds)
            else:
                self.error = ""
                log.info("alert sent", extra=fields(**about))
                return

    async def _dequeue(self, delivery: AlertDelivery) -> None:
        """Delete the alert, retrying so that a full disk does not cause it to be sent again."""
        while True:
            try:
                return await self._store.update(partial(_delete, delivery_id=delivery.id))
            except SwarmError as error:
                log.warning("failed to remove an alert from the queue", extra=fields(reason=error))
                await self._clock.sleep(self._backoff.next())


def _delete(tx: WriteTx, delivery_id: str) -> None:
    if tx.deliveries.get(delivery_id) is not None:
        tx.deliveries.delete(delivery_id)

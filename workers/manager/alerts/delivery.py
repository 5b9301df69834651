"""Send queued alerts to their target, in order, and retry after a failure."""

import asyncio
import json
from functools import partial
from random import Random
from typing import Final

from swarmd.api import times
from swarmd.api.protos.alerts_pb2 import Alert, AlertDelivery
from swarmd.api.protos.settings_pb2 import Setting
from swarmd.backoff import Backoff
from swarmd.clock import Clock, wait_event
from swarmd.errors import SwarmError
from swarmd.logs import fields, get_logger
from swarmd.store import Created, ReadTx, Select, Store, Watcher, WriteTx, get_cluster
from workers.manager import cluster_settings
from workers.manager.alerts.targets import SENDERS, DeliveryError, Message
from workers.manager.alerts.text import sanitize, single_line
from workers.manager.guard import Guard

log = get_logger(__name__)

MAX_QUEUED: Final = 1000
MAX_AGE_SECONDS: Final = 24 * 3600.0
_FIRST_RETRY_SECONDS: Final = 2.0
_MAX_RETRY_SECONDS: Final = 120.0


def targets(tx: ReadTx) -> dict[str, str]:
    """Return the URL or command of each configured target, by name."""
    settings = cluster_settings.read(tx)
    values = {"webhook": settings.alert_webhook, "command": settings.alert_command}
    return {name: value for name, value in values.items() if value}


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


def encode(tx: ReadTx, alert: Alert) -> Message:
    """Return an alert in the documented formats."""
    cluster = get_cluster(tx)
    at = alert.at if times.is_valid(alert.at) else times.timestamp(0)
    values = {
        "version": 1,
        "id": alert.id,
        "event": alert.event,
        "status": "resolved" if alert.resolved else "firing",
        "time": at.ToDatetime().strftime("%Y-%m-%dT%H:%M:%SZ"),
        "text": sanitize(alert.message) + (f" ({alert.count} times)" if alert.count > 1 else ""),
        "count": alert.count,
        "cluster_id": cluster.id if cluster else "",
        "service": alert.service_name,
        "service_id": alert.service_id,
        "node": alert.node_name,
        "node_id": alert.node_id,
    }
    values |= {name: single_line(value) for name, value in values.items() if isinstance(value, str)}
    environment = {f"SWARMD_ALERT_{name.upper()}": str(value) for name, value in values.items()}
    return Message(json.dumps(values).encode() + b"\n", environment)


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

    async def run(self) -> None:
        """Send alerts until cancelled."""
        selects = (Select(AlertDelivery, actions={Created}), Select(Setting))
        async with asyncio.TaskGroup() as group:
            group.create_task(self._store.follow(self._follow, *selects))
            while True:
                await self._has_work.wait()
                self._has_work.clear()
                while queue := queued(self._store.view(), self.target):
                    with self._guard:
                        await self._deliver(queue[0])
                    await self._dequeue(queue[0])

    async def _follow(self, watcher: Watcher) -> None:
        destination = targets(self._store.view()).get(self.target)
        while True:
            self._has_work.set()
            await watcher.next()
            previous, destination = destination, targets(self._store.view()).get(self.target)
            if destination != previous:
                self.error = ""
                self._reconfigured.set()

    async def _deliver(self, delivery: AlertDelivery) -> None:
        """Return when the alert has been accepted or must be dropped."""
        self._backoff.reset()
        about = {"target": self.target, "kind": delivery.alert.event, "alert": delivery.alert.id}
        while True:
            tx = self._store.view()
            destination = targets(tx).get(self.target)
            if destination is None or tx.deliveries.get(delivery.id) is None:
                return
            if self._clock.now() - times.seconds(delivery.meta.created_at) > MAX_AGE_SECONDS:
                log.warning("dropping an alert that has expired", extra=fields(**about))
                return
            self._reconfigured.clear()
            try:
                await SENDERS[self.target](destination, encode(tx, delivery.alert))
            except DeliveryError as error:
                self.error, seconds = str(error), self._backoff.next()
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

"""The Alerts gRPC service."""

import asyncio
from random import Random
from typing import Any

from swarmd.api import times
from swarmd.api.protos.alerts_pb2 import (
    Alert,
    AlertTarget,
    ListAlertsRequest,
    ListAlertsResponse,
    TestAlertRequest,
    TestAlertResponse,
)
from swarmd.api.protos.alerts_pb2_grpc import AlertsServicer
from swarmd.common import ids
from swarmd.common.clock import Clock
from swarmd.errors import FailedPreconditionError
from swarmd.store import Store
from workers.manager.reports.alerts import delivery, notices
from workers.manager.reports.alerts.delivery import AlertSender, Target
from workers.manager.reports.alerts.detection import WARNING
from workers.manager.reports.alerts.monitor import AlertMonitor
from workers.manager.reports.alerts.notices import Notice
from workers.manager.reports.alerts.targets import SENDERS, DeliveryError


class AlertsApi(AlertsServicer):
    """The Alerts servicer, which also runs the monitor and the senders on the leader."""

    def __init__(self, store: Store, clock: Clock, rng: Random) -> None:
        self._store = store
        self._clock = clock
        self._rng = rng
        self._senders: list[AlertSender] = []
        self._testing = asyncio.Lock()

    async def run(self) -> None:
        """Queue and send alerts until cancelled."""
        self._senders = [AlertSender(name, self._store, self._clock, self._rng) for name in SENDERS]
        async with asyncio.TaskGroup() as group:
            for sender in self._senders:
                group.create_task(sender.run())
            group.create_task(AlertMonitor(self._store, self._clock, self._rng).run())

    async def ListAlerts(self, request: ListAlertsRequest, context: Any) -> ListAlertsResponse:
        tx = self._store.view()
        alerts = (topic.latest for topic in tx.alerts.find())
        errors = {sender.target: sender.error for sender in self._senders}
        return ListAlertsResponse(
            alerts=sorted(alerts, key=lambda alert: times.seconds(alert.at)),
            targets=[
                AlertTarget(
                    name=name, queued=len(delivery.queued(tx, name)), error=errors.get(name, "")
                )
                for name in delivery.targets(tx)
            ],
        )

    async def TestAlert(self, request: TestAlertRequest, context: Any) -> TestAlertResponse:
        tx = self._store.view()
        targets = delivery.targets(tx)
        if not targets:
            raise FailedPreconditionError(
                "no alert target is configured:"
                " run `swarmctl cluster update` with --alert-webhook or --alert-command"
            )
        alert = Alert(
            id=ids.new_id(self._rng),
            event="test",
            severity=WARNING,
            at=times.timestamp(self._clock.now()),
            message="test alert from swarmd",
            count=1,
        )
        notice = notices.of(tx, alert)
        async with self._testing:
            results = await asyncio.gather(
                *(self._test(target, notice) for target in targets.values())
            )
        return TestAlertResponse(targets=results)

    async def _test(self, target: Target, notice: Notice) -> AlertTarget:
        try:
            await target.send([notice], self._clock.now())
        except DeliveryError as error:
            return AlertTarget(name=target.name, error=str(error))
        return AlertTarget(name=target.name)

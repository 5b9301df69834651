"""The leader component that takes each active deployment to its end."""

import asyncio
from collections.abc import Sequence
from functools import partial
from random import Random
from typing import Any, Final

from swarmd import api
from swarmd.api import times
from swarmd.api.protos.deployments_pb2 import Deployment
from swarmd.common.clock import Clock
from swarmd.common.logs import fields, get_logger
from swarmd.errors import Status, SwarmError
from swarmd.rules.display import unclean_stops
from swarmd.rules.lifecycle import one_off
from swarmd.rules.releases import deployments
from swarmd.store import AnyChange, Select, Store, Updated, WriteTx
from workers.manager.common.loop import MonotonicLoop
from workers.manager.common.write_retry import is_store_failure
from workers.manager.deployments import outcomes, tracking
from workers.manager.deployments.removals import RemoveObject
from workers.manager.relays.log_tails import SubscribeLogs, read_tail

log = get_logger(__name__)
_MIN_INTERVAL_SECONDS: Final = 0.005
_MAX_INTERVAL_SECONDS: Final = 1.0
_AGE_PER_INTERVAL: Final = 100  # a long deployment is checked less often
_SECONDS_PER_TASK: Final = 0.001  # keeps the checks of a large one from occupying the leader
_SECONDS_PER_SERVICE: Final = 0.0005  # likewise, even if it is unchanged
_LOG_TIMEOUT_SECONDS: Final = 3.0  # logs are optional and must not delay a rollback for long


class DeploymentRunner(MonotonicLoop):
    """Checks each active deployment, and commits its next step.

    A check follows each change of its services and tasks, and the end of each monitor period.
    Periodic checks cover everything else, such as nodes.
    """

    def __init__(
        self,
        store: Store,
        clock: Clock,
        rng: Random,
        remove_object: RemoveObject,
        subscribe_logs: SubscribeLogs | None = None,
    ) -> None:
        super().__init__(store, clock, rng)
        self._remove_object = remove_object
        self._subscribe_logs = subscribe_logs
        self._trackers: dict[str, tuple[object, tracking.Tracker]] = {}
        self._watched: dict[str, tuple[set[str], float]] = {}
        """The service IDs of each deployment, and the earliest time of its next check."""
        self._stops: dict[str, tuple[set[str], unclean_stops.Collector]] = {}
        """The service IDs of each operation, and its tasks that did not stop gracefully."""

    def selects(self) -> Sequence[Select[Any]]:
        def is_watching(_: object) -> bool:
            return bool(self._watched or self._stops)

        return (
            Select(Deployment),
            Select(api.Service, where=is_watching),
            Select(api.Task, where=is_watching),
        )

    async def resync(self) -> None:
        stored = self.store.view().deployments.find()
        self.queue(*(item.id for item in stored if deployments.is_active(item)))

    def handle_event(self, event: AnyChange) -> None:
        changed = event.object
        if isinstance(changed, Deployment):
            # A large deployment changes with each batch of specs, and a check reads all of them.
            if changed.id not in self._watched or not _is_storing(changed):
                self.queue(changed.id)
            return
        if isinstance(event, Updated) and isinstance(changed, api.Task):
            for service_ids, collector in self._stops.values():
                if changed.service_id in service_ids:
                    collector.add(changed, event.old)
        service_id = one_off.service_id(changed) if isinstance(changed, api.Task) else changed.id
        for deployment_id, (service_ids, earliest) in list(self._watched.items()):
            if service_id in service_ids:
                del self._watched[deployment_id]  # until that check
                self.deadlines.set(deployment_id, earliest)

    async def reconcile(self) -> None:
        due = self.deadlines.take(self.clock.monotonic())
        for deployment_id in dict.fromkeys((*self.take_queued(), *due)):
            deployment = self.store.view().deployments.get(deployment_id)
            if deployment is None or not deployments.is_active(deployment):
                self._trackers.pop(deployment_id, None)
                self._stops.pop(deployment_id, None)
                self._watched.pop(deployment_id, None)
                self.deadlines.set(deployment_id, None)
                continue
            with self.guard:
                await self._check(deployment)

    async def _check(self, deployment: Deployment) -> None:
        now, monotonic = self.clock.now(), self.clock.monotonic()
        age = max(0.0, now - times.seconds(deployment.since))
        phase = deployment.state, deployment.detached, deployment.timeout_seconds
        known, tracker = self._trackers.get(deployment.id, (None, None))
        if tracker is None or known != phase:
            timeout = deployment.timeout_seconds
            tracker = tracking.Tracker(monotonic + timeout - age if timeout else None)
            self._trackers[deployment.id] = phase, tracker
        decision = (
            tracking.Continue()
            if deployment.ending
            else tracker.decide(self.store.view(), deployment, now, monotonic)
        )
        interval = min(max(_MIN_INTERVAL_SECONDS, age / _AGE_PER_INTERVAL), _MAX_INTERVAL_SECONDS)
        members = deployments.current_members(deployment)
        cost = tracker.statuses.evaluated * _SECONDS_PER_TASK + len(members) * _SECONDS_PER_SERVICE
        earliest = monotonic + interval + cost
        self._watched[deployment.id] = {member.service_id for member in members}, earliest
        due = min(tracker.monitor_ends_at, monotonic + _MAX_INTERVAL_SECONDS)
        self.deadlines.set(deployment.id, max(earliest, min(due, tracker.deadline or due)))
        if deployment.scope:
            new = self._watched[deployment.id][0], unclean_stops.Collector()
            _, stops = self._stops.setdefault(deployment.id, new)
            if isinstance(decision, tracking.Succeed):
                decision = tracking.Succeed([*decision.warnings, *stops.warnings()])
        if isinstance(decision, tracking.Succeed) and deployment.objects:
            decision = await self._remove_objects(deployment, decision)
        if decision is None:
            return
        if isinstance(decision, tracking.Fail):
            await asyncio.gather(*map(self._add_output, decision.failures))
        await self._commit(deployment, decision)

    async def _remove_objects(
        self, removal: Deployment, success: tracking.Succeed
    ) -> tracking.Succeed | None:
        """Remove a stack's other objects. Return None if the next check has to try again."""
        leftovers = []
        for item in removal.objects:
            try:
                await self._remove_object(item.kind, item.id)
            except SwarmError as error:
                if is_store_failure(error):
                    return None
                if error.status is not Status.NOT_FOUND:
                    leftovers.append(f"failed to remove {item.kind} {item.name}: {error}")
        return tracking.Succeed(success.warnings, leftovers)

    async def _commit(self, seen: Deployment, decision: tracking.Decision) -> None:
        def change(tx: WriteTx, error: str = "") -> Deployment | SwarmError | None:
            stored = tx.deployments.get(seen.id)
            if stored is None or stored.meta.version != seen.meta.version:
                return None
            deployment, now = tx.deployments.copy(seen.id), self.clock.now()
            # Another client may have changed a service while the logs were read.
            current = tracking.find_interference(tx, deployment) or decision
            if error:
                outcomes.abandon(tx, deployment, current, error, now)
            else:
                outcomes.apply(tx, deployment, current, now, self.rng)
            return tx.deployments.update(deployment)

        (result,) = await self.guard.batch([change])
        if is_store_failure(result):
            return  # the next check tries again
        if isinstance(result, SwarmError):
            (result,) = await self.commit([partial(change, error=str(result))])
        if isinstance(result, Deployment) and result.state != seen.state:
            details = fields(deployment=result.id, subject=result.subject, cause=result.cause)
            log.info("deployment %s", deployments.state_name(result), extra=details)

    async def _add_output(self, failure: Deployment.Failure) -> None:
        if not failure.task_id or self._subscribe_logs is None:
            return
        lines = await read_tail(self._subscribe_logs, failure.task_id, _LOG_TIMEOUT_SECONDS)
        failure.output[:] = [line.text for line in lines]


def _is_storing(deployment: Deployment) -> bool:
    return deployment.action == Deployment.DEPLOY and deployments.has_unstored_specs(deployment)

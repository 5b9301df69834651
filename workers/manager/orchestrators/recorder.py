"""The loop that records the last revision of each service that has worked, and its build."""

import math
from collections.abc import Sequence
from functools import partial
from random import Random
from typing import Any, Final

from swarmd import api
from swarmd.api import services, tasks
from swarmd.common.clock import Clock
from swarmd.common.concurrency import iter_cooperatively
from swarmd.rules import defaults
from swarmd.rules.jobs import runs
from swarmd.rules.releases import canaries
from swarmd.rules.replicas import failures, releases
from swarmd.rules.replicas._proof import seconds_to_proof
from swarmd.rules.replicas.state import PROBLEMS, State
from swarmd.rules.replicas.summary import Summary
from swarmd.store import AnyChange, ReadTx, Select, Store, Updated, by
from workers.manager.common.facts import facts_of
from workers.manager.common.history import builds, records, service_history
from workers.manager.common.loop import Change, MonotonicLoop
from workers.manager.common.placement import unfinished_updates

_PAUSE_SECONDS: Final = 1.0
_SECONDS_PER_TASK: Final = 0.001  # keeps a large service from occupying the leader


class Recorder(MonotonicLoop):
    """Follows a service's tasks only until its current revision has worked."""

    def __init__(self, store: Store, clock: Clock, rng: Random) -> None:
        super().__init__(store, clock, rng)
        self._unproven: set[str] = set()
        self._changed: set[str] = set()  # the services that await a check after a task's change
        self._changes: list[Change] = []

    def selects(self) -> Sequence[Select[Any]]:
        return (
            Select(api.Service),
            Select(api.Task, {Updated}, self._is_relevant),
            Select(api.Task, {Updated}, _reports_build),
        )

    def _is_relevant(self, event: Any) -> bool:
        task = event.object
        if task.desired_state == api.TaskState.REMOVE:
            return failures.last(task) is not None
        return task.service_id in self._unproven and task.service_id not in self._changed

    async def resync(self) -> None:
        tx = self.store.view()
        self.queue(
            *(item.id for item in tx.services.find()), *(item.id for item in tx.records.find())
        )

    def handle_event(self, event: AnyChange) -> None:
        changed = event.object
        if isinstance(changed, api.Service):
            self.queue(changed.id)
        elif _reports_build(event):
            self.queue(changed.service_id)
        elif changed.desired_state == api.TaskState.REMOVE:
            self._changes.append(
                partial(
                    records.write, service_id=changed.service_id, failure=failures.last(changed)
                )
            )
        elif changed.service_id not in self._changed:
            self._changed.add(changed.service_id)
            self._check_later(changed.service_id, _PAUSE_SECONDS)

    async def reconcile(self) -> None:
        self.queue(*self.deadlines.take(self.clock.monotonic()))
        async for service_id in iter_cooperatively(self.take_queued(), 10):
            with self.guard:
                self._check(self.store.view(), service_id)
        changes, self._changes = self._changes, []
        await self.commit(changes)

    def _check(self, tx: ReadTx, service_id: str) -> None:
        self._unproven.discard(service_id)
        self._changed.discard(service_id)
        self.deadlines.set(service_id, None)
        write = partial(records.write, service_id=service_id)
        if (service := tx.services.get(service_id)) is None:
            self._changes += [write] if tx.records.get(service_id) else []
            return
        if builds.has_news(tx, service):  # That change brings the service here again.
            self._changes.append(
                partial(builds.record, service_id=service_id, now=self.clock.now())
            )
            return
        revision = service_history.read(tx, service)[-1]
        if records.is_proved(tx, revision):
            return
        seconds = _seconds_to_record(tx, service, self.clock.now())
        if seconds == 0:
            self._changes.append(partial(write, working=revision, now=self.clock.now()))
            return
        self._unproven.add(service_id)
        if seconds is not None:
            self._check_later(service_id, seconds)

    def _check_later(self, service_id: str, seconds: float) -> None:
        pause = len(self.store.view().tasks.find(by.service(service_id))) * _SECONDS_PER_TASK
        self.deadlines.bring_forward(service_id, self.clock.monotonic() + max(seconds, pause))


def _reports_build(event: Any) -> bool:
    return bool(event.object.status.build.image_id != event.old.status.build.image_id)


def _seconds_to_record(tx: ReadTx, service: api.Service, now: float) -> float | None:
    """Return how soon the current spec counts as working, or None if that needs another event.

    Replicas that wait for a node are ignored, because they show nothing about the release.
    """
    own = tx.tasks.find(by.service(service.id))
    if services.is_job(service):
        completed = list(filter(tasks.has_completed, own))
        if (run := runs.last(service)) and run.outcome == run.SUCCEEDED:
            # The end of a scheduled run shuts its tasks down.
            completed += (task for task in own if task.job_iteration.index == run.number)
        has_run = any(releases.has_release(task, service.spec) for task in completed)
        return 0 if has_run else None
    if services.update_in_progress(service) or canaries.is_active(service):
        return None
    monitor = defaults.monitor(service.spec.update)
    if services.update_paused(service):
        monitor = unfinished_updates.stable_seconds(service)
    age = abs(
        now
        - max(
            (
                tasks.since(task)
                for task in own
                if tasks.is_wanted(task) and not failures.is_restart(task)
            ),
            default=0.0,
        )
    )
    if age < monitor:  # a large service is evaluated only once its tasks have settled
        return monitor - age
    summary = Summary(facts_of(tx, service, now))
    if summary.expires_at < math.inf:
        return summary.expires_at - now
    if services.update_paused(service) and summary.state in PROBLEMS:
        return None
    present = (
        item
        for item in summary.replicas
        if item.state is not State.PENDING and item.impairment is not tasks.Impairment.UNREACHABLE
    )
    return seconds_to_proof(present, monitor)

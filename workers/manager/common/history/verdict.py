"""Decide whether a rollback may return to a revision.

`is_bad` judges the current revision of a service, and its result is stored when a change replaces
that revision. `stack_history.mark_failures` derives the failures of a stack from these verdicts.
"""

from collections.abc import Sequence
from typing import Final

from swarmd import api
from swarmd.api import services, tasks
from swarmd.api.protos.deployments_pb2 import Deployment
from swarmd.api.protos.revisions_pb2 import Revision
from swarmd.rules import defaults
from swarmd.rules.jobs import runs
from swarmd.rules.releases import canaries, verdicts
from swarmd.rules.replicas import failures, releases
from swarmd.rules.replicas.state import State
from swarmd.rules.replicas.summary import Summary
from swarmd.store import ReadTx, by
from workers.manager.common.facts import facts_of
from workers.manager.common.history import early_crashes, records, service_history
from workers.manager.common.placement import unfinished_updates

_UNSUCCESSFUL: Final = (Deployment.FAILED, Deployment.CANCELLED)
_START_SECONDS: Final = 2.0  # A script's next update can arrive before any task could be ready.


def is_bad(
    tx: ReadTx, service: api.Service, now: float, successor: api.ServiceSpec | None = None
) -> bool:
    """Return whether no rollback may choose the current revision, which `successor` may replace.

    The proof that it has worked outlasts any later outage, unless it has only crashed since.
    """
    if runs.is_scheduled(service):
        return False  # A run can fail for outside reasons, long after its deployment has succeeded.
    current, record = service_history.read(tx, service)[-1], tx.records.get(service.id)
    # Some revision of the service has worked, and no rollback is returning to it.
    is_on_trial = bool(record and record.working_revision) and not services.rolling_back(service)
    is_change = is_on_trial and current.number > 1 and not current.note.restored
    if record and records.is_proved(tx, current):
        return is_change and early_crashes.began_at(tx, service, record.working_at, now)
    own = tx.tasks.find(by.service(service.id))
    new = [task for task in own if not releases.is_outdated(task, service)]
    if is_failing(tx, service, now):
        return True
    if _has_failed_trial(tx, service, current, new, now):
        return True
    if successor is None or services.is_job(service):
        return False
    is_abandoned = is_on_trial and _never_became_ready(new, now)
    return canaries.is_active(service) or (
        is_abandoned and unfinished_updates.replaces_tasks(tx, service, successor)
    )


def is_failing(tx: ReadTx, service: api.Service, now: float) -> bool:
    """Return whether the job has failed, the update is paused, or a new revision's tasks fail.

    This is the present state, which decides whether a command has to retry the service.
    """
    if runs.is_restored(service):
        return False
    if services.is_job(service):
        facts = facts_of(tx, service, now)
        progress = verdicts.evaluate(service, facts.tasks, facts.nodes, facts=facts)
        return progress.verdict is verdicts.Verdict.FAILED
    if canaries.as_update(service).update_status.state == api.UpdateStatus.PAUSED:
        return unfinished_updates.is_unfinished(tx, service, now)
    current = service_history.read(tx, service)[-1]
    if records.is_proved(tx, current):
        return False
    if not any(map(tasks.has_outcome, tx.tasks.find(by.service(service.id)))):
        return False
    summary = Summary(facts_of(tx, service, now))
    return summary.state in (State.FAILING, State.FAILED) and not summary.other_releases


def _has_failed_trial(
    tx: ReadTx, service: api.Service, revision: Revision, new: Sequence[api.Task], now: float
) -> bool:
    """Return whether a task or the revision's deployment has failed, and no task has lasted."""
    if runs.is_restored(service):
        return False
    since = now - defaults.monitor(service.spec.update)
    has_lasted = any(tasks.is_running(task) and tasks.since(task) <= since for task in new)
    if has_lasted or any(map(tasks.has_completed, new)):
        return False
    author = tx.deployments.get(revision.note.origin.client) or Deployment()
    has_failed = author.state in _UNSUCCESSFUL and not revision.note.restored
    return has_failed or any(map(failures.last, new))


def _never_became_ready(new: Sequence[api.Task], now: float) -> bool:
    if any(tasks.is_running(task) or tasks.has_completed(task) for task in new):
        return False
    return any(
        (task.status.state == api.TaskState.STARTING or task.status.err)
        and now - tasks.created(task) >= _START_SECONDS
        for task in new
    )

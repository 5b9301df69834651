"""Decide whether a service that has failed starts again, although its spec is unchanged."""

from swarmd import api
from swarmd.api import services
from swarmd.rules import labels
from swarmd.rules.jobs import runs
from swarmd.rules.lifecycle import stopping, task_restarts
from swarmd.rules.releases import canaries, revisions
from swarmd.rules.replicas.releases import has_release
from swarmd.rules.replicas.state import WORKING
from swarmd.rules.replicas.summary import Summary
from swarmd.store import ReadTx
from workers.manager.common.facts import facts_of
from workers.manager.common.history import job_runs, verdict
from workers.manager.common.placement import exclusive, unfinished_updates


def is_needed(tx: ReadTx, service: api.Service, now: float) -> bool:
    """Return whether the service would fail again at once, unless its tasks are replaced."""
    if canaries.is_active(service) or stopping.is_stopped(service.spec):
        return False
    if runs.is_restored(service) or task_restarts.is_manual_script(service):
        return False
    if services.update_paused(service) and unfinished_updates.is_unfinished(tx, service, now):
        return not _has_recovered_from_restart(tx, service, now)
    return verdict.is_failing(tx, service, now)


def is_needed_in_rollback(tx: ReadTx, service: api.Service, now: float) -> bool:
    """Like `is_needed`, but leave a finished job alone unless another service needs it."""
    is_finished = services.is_job(service) and not exclusive.awaiting(tx, service)
    return not is_finished and is_needed(tx, service, now)


def is_needed_again(tx: ReadTx, service: api.Service, spec: api.ServiceSpec) -> bool:
    """Return whether a job that others wait for loses its schedule, and has not succeeded."""
    if not runs.is_scheduled(service) or labels.CRON in spec.annotations.labels:
        return False
    return not any(
        task.status.state == api.TaskState.COMPLETE and has_release(task, spec)
        for task in job_runs.list_tasks(tx, service)
    )


def _has_recovered_from_restart(tx: ReadTx, service: api.Service, now: float) -> bool:
    """Return whether a paused update has only restarted the replicas, and they all work again."""
    is_restart = revisions.is_same(service.previous_spec, service.spec)
    if not is_restart or unfinished_updates.outdated(tx, service):
        return False
    return Summary(facts_of(tx, service, now)).state in WORKING


def is_needed_in_deployment(
    tx: ReadTx, service: api.Service, now: float, *, is_awaited: bool
) -> bool:
    """Like `is_needed`, but repeat a job only if a service or a deployment needs it."""
    if not is_needed(tx, service, now):
        return False
    if not services.is_job(service) or runs.follows_docker(service):
        return True
    run = runs.last(service) or runs.Run()
    return is_awaited or (run.cause == run.DEPLOYMENT and run.outcome != run.INTERRUPTED)

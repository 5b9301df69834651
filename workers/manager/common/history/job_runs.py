"""Complete the record of a job's run from the stored tasks and revisions."""

from swarmd import api
from swarmd.api import tasks, times
from swarmd.rules.jobs import outcomes, runs
from swarmd.rules.jobs.runs import Run
from swarmd.rules.replicas import releases
from swarmd.store import ReadTx, by
from workers.manager.common.history import service_history


def list_tasks(tx: ReadTx, service: api.Service) -> list[api.Task]:
    """Return the tasks of the job's newest run."""
    return outcomes.of_run(service, tx.tasks.find(by.service(service.id)))


def current_revision(tx: ReadTx, service: api.Service) -> int:
    return service_history.read(tx, service)[-1].number


def find_result(tx: ReadTx, service: api.Service) -> Run | None:
    """Return the result that the tasks of the newest run show, or None if it is not over."""
    return outcomes.find_result(service, list_tasks(tx, service), tx.nodes.get)


def complete(tx: ReadTx, service: api.Service, result: Run, now: float, *, is_late: bool) -> Run:
    """Add the end, attempts and revision to the result of the newest run.

    If the result `is_late`, as after an outage, the run ended when its nodes say so.
    """
    run, own = runs.last(service), list_tasks(tx, service)
    assert run is not None
    result.ended_at, result.attempts = now, outcomes.count_attempts(own)
    if is_late and own and all(map(tasks.is_terminal, own)):
        reported = max(times.seconds(task.status.timestamp) for task in own)
        result.ended_at = min(now, max(run.started_at, reported))
    if own:  # A run that begins during a migration gets an older release than its service has.
        task, history = own[0], service_history.read(tx, service)
        then = (item for item in history if item.number <= run.revision)
        result.revision = releases.revision_of(task, then) or releases.revision_of(task, history)
    return result

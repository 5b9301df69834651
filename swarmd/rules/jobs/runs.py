"""The runs of a job, which are recorded in its service.

The orchestrators create tasks only for a recorded run, and only `begin` records one. A job without
a schedule keeps the tasks of its run until its spec changes, because its dependents and Docker's
clients read the result from them.

Functions that modify a service do so in place, so callers must pass their own copy.
"""

from typing import Final, TypeAlias

from swarmd import api
from swarmd.api import images, services, times
from swarmd.errors import FailedPreconditionError
from swarmd.rules import labels
from swarmd.rules.jobs import update_status
from swarmd.rules.lifecycle import node_loss, stopping
from swarmd.rules.settings import options

Run: TypeAlias = api.Service.Run
Runs: TypeAlias = api.Service.Runs
Cause: TypeAlias = api.Service.Run.Cause.ValueType
Outcome: TypeAlias = api.Service.Run.Outcome.ValueType

MAX_ENTRIES: Final = 20
"""The number of runs that a job remembers."""
FAILURE_VARIABLE: Final = "SWARMD_FAILURE"
FAILURES: Final = frozenset({Run.FAILED, Run.TIMED_OUT, Run.INTERRUPTED})
NOT_RUN: Final = frozenset({Run.SKIPPED, Run.MISSED})
DISABLED: Final = "set its replicas and their concurrency to at least 1"
_FORMAT: Final = 1


def has_schedule(service: api.Service | None) -> bool:
    """Return whether the service is a job whose spec has a schedule."""
    return services.is_job(service) and labels.CRON in service.spec.annotations.labels  # type: ignore[union-attr]


def is_scheduled(service: api.Service | None) -> bool:
    """Return whether the job has or once had a schedule, so that no change of its spec runs it."""
    return service is not None and (service.runs.had_schedule or has_schedule(service))


def is_disabled(spec: api.ServiceSpec) -> bool:
    """Return whether a job's settings allow no execution. A stop only pauses a schedule."""
    job = spec.replicated_job
    if spec.HasField("replicated_job"):
        return not (job.max_concurrent and job.total_completions)
    is_paused_instead = labels.CRON in spec.annotations.labels
    return spec.HasField("global_job") and not is_paused_instead and stopping.is_stopped(spec)


def check_enabled(spec: api.ServiceSpec) -> None:
    """Raise FailedPreconditionError for a job that cannot run, even on request."""
    if is_disabled(spec):
        raise FailedPreconditionError(f"{spec.annotations.name} cannot run: {DISABLED}")


def follows_docker(service: api.Service) -> bool:
    """Return whether the service runs containers that one of Docker's clients has defined."""
    return not (
        images.is_host(service.spec.task.container.image)
        or is_scheduled(service)
        or service.HasField("deployed_scale")
        or labels.STARTED_BY in service.spec.annotations.labels
    )


def repeats_interrupted(service: api.Service) -> bool:
    """Return whether a run starts over after it has ended with its node or engine."""
    return (
        follows_docker(service)
        or options.of_service(service.spec).run_at_boot
        or node_loss.asks_for_replacement(service.spec)
    )


def is_recorded(service: api.Service) -> bool:
    """Return False if a leader before 0.9.0 was the last to start or end one of the job's runs."""
    record = service.runs
    if not record.format or record.iteration != services.job_iteration(service):
        return False
    is_updating = service.update_status.state == api.UpdateStatus.UPDATING
    return not has_schedule(service) or is_updating == _is_active(_last(record))


def read(service: api.Service) -> Runs:
    """Return the record of a job's runs. Do not modify it."""
    if is_recorded(service) or not services.is_job(service):
        return service.runs
    record = Runs()
    record.CopyFrom(service.runs)
    record.format, record.iteration = _FORMAT, services.job_iteration(service)
    if (previous := _last(record)) and _is_active(previous):
        previous.outcome = Run.UNKNOWN
    if has_schedule(service):
        record.had_schedule = True
        update_status.parse(service, record)
    elif not (is_disabled(service.spec) or is_skipped(service)):
        started_at = times.seconds(service.job_status.last_execution)
        record.entries.add(number=record.iteration, started_at=started_at)
    return record


def last(service: api.Service) -> Run | None:
    """Return the job's newest run, without regard to the due times that got none."""
    return _last(read(service))


def active(service: api.Service) -> Run | None:
    """Return the run that is in progress."""
    run = last(service)
    return run if _is_active(run) else None


def is_idle(service: api.Service) -> bool:
    """Return whether the service is a job that has no run to which its tasks belong."""
    if not services.is_job(service):
        return False
    run = last(service)
    if is_scheduled(service):
        return not _is_active(run)
    has_run = run is not None and run.number == services.job_iteration(service)
    return not (has_run or is_skipped(service))


def is_restored(service: api.Service) -> bool:
    """Return whether a rollback started the current run, with a spec that had completed before."""
    restored = service.migration.restored
    return (
        service.migration.HasField("restored")
        and restored.spec_version == service.spec_version.index
        and restored.job_iteration == services.job_iteration(service)
    )


def is_skipped(service: api.Service) -> bool:
    """Return whether the current tasks of a job or migration complete without running."""
    return service.migration.restored.skipped and is_restored(service)


def has_failed(service: api.Service) -> bool:
    """Return whether a run has failed, none has succeeded since, and none is in progress."""
    return read(service).is_failing and not active(service)


def was_interrupted(service: api.Service) -> bool:
    """Return whether the run that the job's current tasks belong to was interrupted."""
    run = last(service) or Run()
    return run.outcome == Run.INTERRUPTED and run.number == services.job_iteration(service)


def follows_failure(service: api.Service) -> bool:
    """Return whether a scheduled job has an active run, and the last finished one failed."""
    return is_scheduled(service) and read(service).is_failing and bool(active(service))


def oldest_kept(service: api.Service) -> int | None:
    """Return the oldest run that keeps its tasks, or None to use the task history limit."""
    keep = options.of_service(service.spec).schedule_keep
    if not has_schedule(service) or keep is None:
        return None
    return services.job_iteration(service) - keep + (not active(service))


def edit(service: api.Service) -> Runs:
    """Return the job's own record. Call `publish` after changing it."""
    if not is_recorded(service):
        service.runs.CopyFrom(read(service))
    return service.runs


def publish(service: api.Service) -> None:
    """Complete a change of the record, and render it for Docker's clients."""
    record = service.runs
    record.format, record.iteration = _FORMAT, services.job_iteration(service)
    record.had_schedule = is_scheduled(service)
    while len(record.entries) > MAX_ENTRIES:
        del record.entries[1 if record.entries[0] == _last(record) else 0]
    if record.had_schedule:
        service.update_status.CopyFrom(update_status.render(service, _last(record)))


def begin(
    service: api.Service, cause: Cause, now: float, revision: int, due_at: float = 0.0
) -> None:
    """Record a new run, in place of the active one if there is any."""
    end(service, Run(outcome=Run.REPLACED, ended_at=now))
    record = edit(service)
    if is_scheduled(service):
        service.job_status.job_iteration.index += 1
    service.job_status.last_execution.CopyFrom(times.timestamp(now))
    number = services.job_iteration(service)
    record.entries.add(number=number, cause=cause, due_at=due_at, started_at=now, revision=revision)
    publish(service)


def end(service: api.Service, result: Run) -> None:
    """Add a result to the active run, if there is one."""
    if active(service):
        set_result(service, result)


def set_result(service: api.Service, result: Run) -> None:
    """Add a result to the newest run, in place of an earlier one."""
    record = edit(service)
    run = _last(record)
    assert run is not None
    run.reason = ""
    run.MergeFrom(result)
    if run.outcome == Run.SUCCEEDED:
        record.is_failing, record.succeeded_at = False, run.ended_at
    elif run.outcome in FAILURES or (run.outcome == Run.CANCELLED and run.reason):
        record.is_failing = True  # A cancelled run has a reason only if it was failing.
    publish(service)


def add_not_run(service: api.Service, entry: Run) -> None:
    """Record that nothing ran."""
    edit(service).entries.append(entry)
    publish(service)


def _last(record: Runs) -> Run | None:
    for run in reversed(record.entries):
        if run.outcome not in NOT_RUN:
            return run
    return None


def _is_active(run: Run | None) -> bool:
    return run is not None and run.outcome == Run.ACTIVE

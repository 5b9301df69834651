"""The run state of a scheduled job, stored in its service object.

The result of the last run is stored in the update status, which Docker clients display. The job
status contains the run number and the time up to which the schedule has been processed.

Functions that modify a service do so in place, so callers must pass their own copy.
"""

import re
from collections.abc import Iterable
from typing import Final

from swarmd import api
from swarmd.api import services, tasks, times
from swarmd.api.conditions import UpdateCondition
from swarmd.api.task_labels import TaskLabel
from swarmd.errors import InvalidArgumentError
from swarmd.rules import labels
from swarmd.rules.jobs.schedules import Missed, Overlap, Schedule, read
from swarmd.rules.lifecycle import stopping
from swarmd.rules.settings import options

FAILURE_VARIABLE: Final = "SWARMD_FAILURE"
LATE_SECONDS: Final = 60.0
"""A run that is overdue by more than this was missed. A leader change takes less time."""

CLOCK_JUMP_SECONDS: Final = 3 * 3600.0
"""As in cron, a larger step back is a correction, and the new time applies immediately."""

BY_SCHEDULE: Final = "by its schedule"
BY_COMMAND: Final = "by command"
RUN: Final = "run "
"""The prefix of a run's status message, followed by the run number."""
WAITS: Final = "no run yet: it waits for its schedule"
STOPPED: Final = "the job was stopped"
"""The failure of a run that `service stop` has cancelled."""
_TIMING_LABELS: Final = (labels.CRON, labels.CRON_TIMEZONE, labels.CRON_PAUSED)
_State = api.UpdateStatus.UpdateState
_BEFORE_SCHEDULE: Final = "before there was a schedule"

# Managers of other releases match on the stored messages, so they are reworded only for display.
_DISPLAY_TEXT: Final = {
    f"began {BY_SCHEDULE}": "started on schedule",
    f"began {BY_COMMAND}": "started manually",
    f"began {_BEFORE_SCHEDULE}": "started before the schedule was added",
    UpdateCondition.RUN_SKIPS.text(""): "; overlapping runs are skipped",
    UpdateCondition.RUN_QUEUES.text(""): "; the next run is queued",
}


def display_message(message: str) -> str:
    """Return the text to show for a stored run message. Other messages are returned unchanged."""
    if message == WAITS:
        return "waiting for the first scheduled run"
    if re.match(rf"{RUN}\d+ began ", message):
        for stored, displayed in _DISPLAY_TEXT.items():
            message = message.replace(stored, displayed)
    return message


def has_schedule(service: api.Service | None) -> bool:
    """Return whether the service is a scheduled job."""
    return services.is_job(service) and labels.CRON in service.spec.annotations.labels  # type: ignore[union-attr]


def is_running(service: api.Service) -> bool:
    """Return whether a run is in progress."""
    return service.update_status.state == _State.UPDATING


def is_failure_hook(task: api.Task) -> bool:
    """Return whether the task runs the job's on-failure command."""
    return TaskLabel.FAILURE_HOOK.is_set(task)


def has_failed(service: api.Service) -> bool:
    """Return whether the last run of a scheduled job failed."""
    if not has_schedule(service):
        return False
    status = service.update_status
    if status.state == _State.PAUSED:
        return True
    # A spec change resets the state for Docker's clients, and keeps the message.
    if UpdateCondition.RUN_CANCELLED.holds(status):
        return UpdateCondition.RUN_FOLLOWS_FAILURE.holds(status)
    return UpdateCondition.RUN_FAILED.holds(status)


def follows_failure(service: api.Service) -> bool:
    """Return whether a run is in progress, and the last one that has finished failed."""
    return is_running(service) and UpdateCondition.RUN_FOLLOWS_FAILURE.holds(service.update_status)


def is_idle(service: api.Service) -> bool:
    """Return whether a scheduled job is between runs, so that none of its tasks should run."""
    return has_schedule(service) and not is_running(service)


def oldest_kept(service: api.Service) -> int | None:
    """Return the oldest run that keeps its tasks, or None to use the task history limit."""
    keep = options.of_service(service.spec).schedule_keep
    if not has_schedule(service) or keep is None:
        return None
    return services.job_iteration(service) - keep + (not is_running(service))


def started_at(service: api.Service) -> float:
    return times.seconds(service.update_status.started_at)


def next_at(service: api.Service, schedule: Schedule, now: float) -> float | None:
    """Return the time of the next run, or None if the schedule is paused or exhausted.

    A time at or before `now` means that a run is due.
    """
    if schedule.paused:
        return None
    due = schedule.next_after(_processed_until(service))
    ended = times.seconds(service.update_status.completed_at)
    if due is not None and due <= ended:  # it was due during the previous run
        if schedule.overlap is Overlap.QUEUE:
            return due
        if schedule.overlap is Overlap.SKIP:
            due = schedule.next_after(ended)
    if due is not None and due < now - LATE_SECONDS and schedule.missed is Missed.SKIP:
        due = schedule.next_after(now - LATE_SECONDS)
    return due


def overdue_at(service: api.Service) -> float | None:
    """Return when two scheduled runs in a row will have found an unfinished run."""
    try:
        schedule = read(service.spec) if has_schedule(service) and is_running(service) else None
    except InvalidArgumentError:  # an early release has stored it
        return None
    if schedule is None or schedule.paused:
        return None
    if UpdateCondition.RUN_REPLACES_AGAIN.holds(service.update_status):
        return started_at(service)
    first = schedule.next_after(_processed_until(service))
    return None if first is None else schedule.next_after(first)


def wait_for_first(service: api.Service) -> None:
    """Mark a new job as completed, so that Docker clients do not wait for its first run."""
    service.update_status.state = _State.COMPLETED
    service.update_status.message = WAITS


def begin(service: api.Service, now: float, cause: str) -> int:
    """Start the next run and return its number."""
    job, status = service.job_status, service.update_status
    if has_failed(service) or follows_failure(service):
        cause = UpdateCondition.RUN_FOLLOWS_FAILURE.text(cause)
    job.job_iteration.index += 1
    job.last_execution.CopyFrom(times.timestamp(now))
    status.Clear()
    status.state = _State.UPDATING
    status.started_at.CopyFrom(times.timestamp(now))
    status.message = f"{RUN}{job.job_iteration.index} began {cause}"
    return job.job_iteration.index


def end(service: api.Service, now: float, failure: str = "") -> None:
    """Finish the current run. `failure` is the reason if it failed."""
    status = service.update_status
    duration = times.format_duration(max(0.0, now - started_at(service)))
    outcome = f"{RUN}{services.job_iteration(service)} {'failed' if failure else 'completed'}"
    status.state = _State.PAUSED if failure else _State.COMPLETED
    status.completed_at.CopyFrom(times.timestamp(now))
    status.message = f"{outcome} after {duration}{f': {failure}' if failure else ''}"


def report_overlap(service: api.Service, schedule: Schedule) -> bool:
    """Add the overlap policy to the status message, and return whether the message changed."""
    queues = schedule.overlap is Overlap.QUEUE
    condition = UpdateCondition.RUN_QUEUES if queues else UpdateCondition.RUN_SKIPS
    if condition.holds(service.update_status):
        return False
    service.update_status.message = condition.text(service.update_status.message)
    return True


def is_ahead(service: api.Service, schedule: Schedule, now: float) -> bool:
    """Return whether the clock was set back far enough that the schedule must be reset.

    This applies after a large jump, or if waiting would skip more than one run. As in cron, a job
    with a fixed time then does not run twice, and a job that runs every minute keeps running.
    """
    until = _processed_until(service)
    if schedule.overlap is Overlap.SKIP:  # runs that are due before the last one ended are skipped
        until = max(until, times.seconds(service.update_status.completed_at))
    if until <= now or until > now + CLOCK_JUMP_SECONDS:
        return until > now
    first = schedule.next_after(now)
    second = None if first is None else schedule.next_after(first)
    return second is not None and second <= until


def reset_schedule(service: api.Service, now: float) -> None:
    """Discard the runs due before `now`, after a change of the schedule or the clock.

    Start and completion times in the future are set to `now`.
    """
    service.job_status.last_execution.CopyFrom(times.timestamp(now))
    status = service.update_status
    for timestamp in (status.started_at, status.completed_at):
        if times.seconds(timestamp) > now:
            timestamp.CopyFrom(times.timestamp(now))


def apply_spec_change(
    service: api.Service, old: api.Service, now: float, *, is_failing: bool = False
) -> None:
    """Update the run state after a spec change.

    A forced update starts a run, as for any job. Other updates wait for the schedule.
    `is_failing` means that an attempt of the active run has failed.
    """
    service.update_status.CopyFrom(old.update_status)
    if service.spec.task.force_update != old.spec.task.force_update:
        begin(service, now, BY_COMMAND)
    elif not has_schedule(old):
        _add_schedule(service, old, now)
    else:
        if not is_running(old):
            service.update_status.state = _State.COMPLETED  # else clients report a failed update
        if _timing(service) != _timing(old):
            reset_schedule(service, now)
        if is_running(old) and stopping.is_stopped(service.spec):
            after_failure = UpdateCondition.RUN_FOLLOWS_FAILURE.text(STOPPED)
            end(service, now, after_failure if is_failing or follows_failure(old) else STOPPED)


def _add_schedule(service: api.Service, old: api.Service, now: float) -> None:
    """Treat the job's last iteration as an active run. The orchestrator detects if it is over."""
    status = service.update_status
    status.Clear()
    status.state = _State.UPDATING
    status.started_at.CopyFrom(old.job_status.last_execution)
    status.message = f"{RUN}{services.job_iteration(service)} began {_BEFORE_SCHEDULE}"
    reset_schedule(service, now)


def _timing(service: api.Service) -> list[str]:
    service_labels = service.spec.annotations.labels
    return [service_labels.get(name, "") for name in _TIMING_LABELS]


def _processed_until(service: api.Service) -> float:
    return times.seconds(service.job_status.last_execution) or times.seconds(
        service.meta.created_at
    )


def is_finished_job(service: api.Service, service_tasks: Iterable[api.Task]) -> bool:
    """Return whether the service is a job without a schedule that has completed or failed."""
    if not services.is_job(service) or has_schedule(service):
        return False
    iteration = services.job_iteration(service)
    current = [task for task in service_tasks if task.job_iteration.index == iteration]
    has_all_slots = (
        len({task.slot for task in current}) >= service.spec.replicated_job.total_completions
    )
    has_failed = any(not tasks.is_wanted_job(task) for task in current)
    return bool(current) and all(map(tasks.is_terminal, current)) and (has_all_slots or has_failed)

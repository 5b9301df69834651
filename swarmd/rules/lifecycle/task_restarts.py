"""Restart rules shared by the manager and by an agent that cannot reach a manager.

Conditions, attempts and windows are SwarmKit's. swarmd adds exponential backoff for crash loops and
immediate restarts for host processes. Each function takes the task with its final status.
"""

from random import Random
from typing import Final

from swarmd import api
from swarmd.api import conditions, images, tasks, times
from swarmd.api.conditions import TaskCondition
from swarmd.api.task_labels import TaskLabel
from swarmd.common.backoff import Backoff
from swarmd.rules import defaults, supervisor_programs
from swarmd.rules.settings import options

FAILURES_BEFORE_BACKOFF: Final = 2
MAX_BACKOFF_SECONDS: Final = 300.0
"""The default of `swarmd.restart-max-delay` for containers, which are expensive to create."""
HOST_MAX_BACKOFF_SECONDS: Final = 30.0
STABLE_SECONDS: Final = 60.0
"""The uptime after which a failure is no longer part of a crash loop."""
HOST_STABLE_SECONDS: Final = 5.0
"""The same for a host process without an explicit restart delay."""
PROOF_SECONDS: Final = 5.0

_MIN_BACKOFF_SECONDS: Final = 1.0
_MIN_UPTIME_SECONDS: Final = 1.0  # supervisord's default startsecs
_FAILED: Final = frozenset({api.TaskState.FAILED, api.TaskState.REJECTED})
_Condition = api.RestartPolicy.RestartCondition


def should_restart(task: api.Task, attempts: int) -> bool:
    """Return whether the task runs again, given the attempts already used within its window."""
    if tasks.is_stopped_replica(task) or is_cut_short(task):
        return False
    if tasks.is_excused(task):
        return True
    condition = defaults.restart_condition(task.spec)
    if condition == _Condition.NONE:
        return False
    completed = task.status.state == api.TaskState.COMPLETE
    if completed and (condition == _Condition.ON_FAILURE or tasks.belongs_to_job(task)):
        return False
    max_attempts = task.spec.restart.max_attempts
    return max_attempts == 0 or attempts < max_attempts


def is_cut_short(task: api.Task) -> bool:
    """Return whether a task that runs only once may have started, and has no exit of its own.

    For a task that has not ended, the answer applies if its node is lost now.
    """
    if not TaskLabel.RUNS_ONCE.is_set(task):
        return False
    status = task.status
    if tasks.is_assigned(task) or status.state == api.TaskState.ORPHANED:
        return task.desired_state > api.TaskState.READY
    if status.state == api.TaskState.SHUTDOWN:
        return tasks.was_stopped_by_shutdown(task) or status.HasField("container")
    is_lost = tasks.was_interrupted(task) or TaskCondition.OUTCOME_UNKNOWN.holds(status)
    return status.state == api.TaskState.FAILED and is_lost


def runs_once(service: api.Service) -> bool:
    return defaults.restart_condition(service.spec.task) == _Condition.NONE


def is_manual_script(service: api.Service) -> bool:
    """Return whether a program of a supervisord.conf has neither `autostart` nor `autorestart`.

    It runs only on request: no deployment, boot or restore repeats it.
    """
    return (
        supervisor_programs.identify(service.spec.annotations) is not None
        and not options.of_service(service.spec).run_at_boot
        and runs_once(service)
    )


def record_uptime(task: api.Task, status: api.TaskStatus) -> None:
    """Label the task with its uptime, if it has `min_uptime` and the new status reports its exit.

    The estimate from its creation time includes scheduling, which can take as long as that limit.
    """
    is_exit = status.state > api.TaskState.RUNNING and not tasks.is_terminal(task)
    if is_exit and options.of_task(task).min_uptime is not None:
        seconds = times.seconds(status.timestamp) - times.seconds(task.status.timestamp)
        TaskLabel.UPTIME.write(task, max(0.0, seconds) if tasks.is_running(task) else 0.0)


def exited_after_start(task: api.Task, monitor: float = 0.0) -> bool:
    """Return whether the task outlasted its `min_uptime`, and also `monitor` if it failed."""
    required = options.of_task(task).min_uptime
    if required is None or task.status.state not in (api.TaskState.COMPLETE, api.TaskState.FAILED):
        return False
    if task.status.state == api.TaskState.FAILED:
        required = max(required, monitor, _MIN_UPTIME_SECONDS)
    return tasks.uptime_seconds(task) >= required


def was_stable(task: api.Task, uptime: float, last_delay: float = 0.0) -> bool:
    """Return whether the task ran long enough to end a crash loop."""
    if (min_uptime := options.of_task(task).min_uptime) is not None:
        return uptime >= min_uptime and task.status.state != api.TaskState.REJECTED
    if _restarts_immediately(task):
        return uptime >= HOST_STABLE_SECONDS
    return uptime >= max(STABLE_SECONDS, last_delay)


def proof_seconds(longest_failed_run: float) -> float:
    """Return the uptime after which a task shows that a crash loop has ended."""
    return min(STABLE_SECONDS, max(PROOF_SECONDS, 2 * longest_failed_run))


def count_failures(task: api.Task, previous: int, uptime: float, last_delay: float = 0.0) -> int:
    """Return the number of consecutive early failures, including this exit."""
    if task.status.state not in _FAILED or was_stable(task, uptime, last_delay):
        return 0
    return previous + (not tasks.is_excused(task))


def delay(task: api.Task, failures: int, uptime: float, rng: Random) -> float:
    """Return the seconds to wait before the restart; `failures` comes from `count_failures`."""
    if tasks.was_stopped_by_shutdown(task) or tasks.was_skipped(task):
        return 0.0
    base = _base_delay(task, failures, uptime)
    if failures <= FAILURES_BEFORE_BACKOFF or task.spec.restart.max_attempts:
        return base
    # Jitter takes off up to half, so start at twice the base delay.
    backoff = Backoff(2 * max(base, _MIN_BACKOFF_SECONDS), max_delay(task), rng)
    backoff.failures = failures - FAILURES_BEFORE_BACKOFF - 1
    return max(base, backoff.next())


def max_delay(owner: api.Task | api.Service) -> float:
    """Return the limit of the backoff. A longer restart delay takes precedence."""
    if isinstance(owner, api.Task):
        spec, values = owner.spec, options.of_task(owner)
    else:
        spec, values = owner.spec.task, options.of_service(owner.spec)
    is_host = images.is_host(spec.container.image)
    return values.restart_max_delay or (
        HOST_MAX_BACKOFF_SECONDS if is_host else MAX_BACKOFF_SECONDS
    )


def _base_delay(task: api.Task, failures: int, uptime: float) -> float:
    # Neither case backs off. Without a delay, the first would restart in a tight loop and the
    # second would use up all its attempts within a second.
    is_normal = task.status.state == api.TaskState.COMPLETE or was_stable(task, uptime)
    exits_at_once = is_normal and uptime < _MIN_UPTIME_SECONDS
    uses_up_attempts = task.spec.restart.max_attempts > 0 and failures > 1
    if _restarts_immediately(task) and not uses_up_attempts:
        if not exits_at_once:
            return 0.0
        if options.of_task(task).min_uptime is not None:
            return _MIN_UPTIME_SECONDS - uptime
    return defaults.restart_delay(task.spec)


def _restarts_immediately(task: api.Task) -> bool:
    return defaults.restarts_immediately(task.spec) and not tasks.belongs_to_job(task)


def attempts_used(task: api.Task) -> int:
    """Return the restarts of this replica so far, by the manager and by the agent."""
    return TaskLabel.RESTART_ATTEMPT.read(task) + conditions.local_restarts(task.status)

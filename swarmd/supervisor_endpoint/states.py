"""Express the state of a replica in Supervisor's terms."""

import signal
from collections import deque
from collections.abc import Sequence
from typing import Final, NamedTuple

from supervisor.states import ProcessStates as Code

from swarmd import api
from swarmd.api import conditions, tasks, times
from swarmd.rules.replicas import failures
from swarmd.rules.replicas.slots import may_restart
from swarmd.rules.replicas.state import Replica, State

TOO_QUICKLY: Final = "Exited too quickly (process log may have details)"
_SIGNAL_CODES: Final = range(129, 128 + signal.NSIG)
"""A task that a signal has killed has one of these codes, for which supervisord reports -1."""
_NEXT: Final = {
    Code.STOPPED: (Code.STARTING,),
    Code.STARTING: (Code.RUNNING, Code.STOPPING, Code.BACKOFF),
    Code.RUNNING: (Code.EXITED, Code.STOPPING),
    Code.BACKOFF: (Code.STARTING, Code.FATAL, Code.STOPPED),
    Code.STOPPING: (Code.STOPPED,),
    Code.EXITED: (Code.STARTING,),
    Code.FATAL: (Code.STARTING,),
}
"""The transitions that event listeners expect, with the preferred ones first."""


class Limits(NamedTuple):
    startsecs: float
    startretries: int


class View(NamedTuple):
    """A process at one moment."""

    state: int = Code.STOPPED
    task: api.Task = api.Task()
    tries: int = 0
    """The failed starts in a row."""
    error: str = ""


def of_replica(
    replica: Replica | None, history: Sequence[api.Task], limits: Limits, last: View, now: float
) -> View:
    """Return the view of a slot. Its `history` includes the tasks that are being removed."""
    leaving = [task for task in history if tasks.is_running(task) and not tasks.is_wanted(task)]
    if replica is None or replica.state is State.STOPPED:
        task = replica.task if replica else max(history, key=tasks.created, default=api.Task())
        if replica and last.state == Code.FATAL:  # the stop has only ended swarmd's retries
            return last._replace(task=task)
        return View(Code.STOPPING, leaving[0]) if leaving else View(Code.STOPPED, task)
    if leaving and not (tasks.is_running(replica.task) or failures.is_restart(replica.task)):
        return View(Code.STOPPING, leaving[0])
    if replica.state is State.PENDING:  # the node is drained, or the host shuts down
        return View(Code.STOPPED, replica.task, error=replica.reason)
    if tasks.is_terminal(replica.task):
        return of_exit(replica.task, limits, last)
    return _of_run(replica.task, limits, last, now)


def _of_run(task: api.Task, limits: Limits, last: View, now: float) -> View:
    if tasks.is_running(task) and abs(now - changed_at(task)) >= limits.startsecs:
        return View(Code.RUNNING, task)
    # Without a manager, the node runs the same task again and counts no failures.
    tries = last.tries if conditions.local_restarts(task.status) else failures.failed_starts(task)
    error = _start_error(task) if tries else ""
    if tries > limits.startretries:
        return View(Code.FATAL, task, tries, error)
    if task.desired_state == api.TaskState.READY and tries:
        return View(Code.BACKOFF, task, tries, error)
    if task.desired_state == api.TaskState.READY and last.state == Code.EXITED:
        return last
    return View(Code.STARTING, task, tries, error)


def of_exit(task: api.Task, limits: Limits, last: View) -> View:
    """Return the view of a task that has ended."""
    if not tasks.has_outcome(task):
        return View(Code.STOPPED, task)
    local_restarts, uptime = conditions.local_restarts(task.status), failures.measured_uptime(task)
    if uptime is None:
        had_started = last.state in (Code.RUNNING, Code.EXITED) or not limits.startsecs
    else:
        had_started = uptime >= limits.startsecs
    if had_started and task.status.state != api.TaskState.REJECTED:
        error = f"Bad exit code {exit_status(task)}" if failures.has_failed(task) else ""
        return View(Code.EXITED, task, error=error)
    tries = failures.failed_starts(task) + local_restarts + 1
    is_fatal = tries > limits.startretries or not may_restart(task)
    return View(Code.FATAL if is_fatal else Code.BACKOFF, task, tries, _start_error(task))


def _start_error(task: api.Task) -> str:
    failure = failures.last(task)
    return (
        failure.err if failure and not (failure.has_output and failure.exit_code) else TOO_QUICKLY
    )


def changed_at(task: api.Task) -> float:
    """Return the time of the task's start or exit, by this host's clock."""
    return times.seconds(task.status.timestamp)


def exit_status(task: api.Task) -> int:
    code = task.status.container.exit_code
    return -1 if code in _SIGNAL_CODES else code


def steps(old: int, new: int) -> list[int]:
    """Return the states whose events lead from one state to another, including unseen ones."""
    if new in (Code.STOPPING, Code.STOPPED) and old in (Code.STOPPED, Code.EXITED, Code.FATAL):
        return []
    paths = deque([[old]])
    while (path := paths.popleft())[-1] != new:
        paths.extend([*path, state] for state in _NEXT[path[-1]] if state not in path)
    return path[1:]

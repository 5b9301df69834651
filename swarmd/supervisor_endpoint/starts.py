"""Bring a stack into the state in which supervisord would start it, while its gate is closed.

These functions run in the main thread.
"""

from collections import defaultdict
from collections.abc import Iterator
from functools import partial
from typing import Final

from swarmd import api
from swarmd.api import tasks
from swarmd.ctl.supervisord import operations
from swarmd.errors import SwarmError
from swarmd.rules import supervisor_programs
from swarmd.rules.lifecycle import stopping, task_restarts
from swarmd.rules.settings import options
from swarmd.supervisor_endpoint.cluster import Cluster
from swarmd.supervisor_endpoint.daemon import Daemon
from swarmd.supervisor_endpoint.process import Process

_NO_MANAGER: Final = (
    "there was no manager, so the stored programs run: `supervisorctl update` applies the files"
)


def start(daemon: Daemon, *, keeps_names: bool) -> str:
    """Apply the files and select the programs with `autostart`. Return what did not work, or "".

    With `keeps_names`, a process that was stopped or started by name stays that way.
    """
    _create_logs(daemon)
    if not daemon.cluster.has_manager:
        return _NO_MANAGER
    chosen = dict(_list_choices(daemon)) if keeps_names else {}
    try:
        note = daemon.apply_files(keeps_names=keeps_names)
    except SwarmError as error:
        note = f"the files were not applied, so the stored programs and variables are used: {error}"
    daemon.unfinished_stops.clear()
    to_stop, to_start = defaultdict(list), defaultdict(list)
    for process in daemon.programs():
        name, slot = _key(process)
        if not chosen.get((name, slot), _has_autostart(process)):
            if process.is_wanted:
                to_stop[name].append(slot)
        elif not process.is_wanted or _needs_new_task(process):
            to_start[name].append(slot)
    try:
        for operation, selection in ((operations.stop, to_stop), (operations.start, to_start)):
            if selection:
                call = partial(operation, selection=selection)
                daemon.cluster.change(call, selection, is_large=True)
    except SwarmError as error:
        return f"the programs that were stopped by name may still be stopped: {error}"
    return note


def _create_logs(daemon: Daemon) -> None:
    for process in daemon.programs():
        process.reopenlogs()


def _list_choices(daemon: Daemon) -> Iterator[tuple[tuple[str, int], bool]]:
    """Yield each process that was stopped or started by name, and whether it runs."""
    for process in daemon.programs():
        if not _has_autostart(process):
            if process.is_wanted and not task_restarts.is_manual_script(process.service):
                yield _key(process), True
        elif stopping.is_off(process.service.spec) or (
            tasks.is_stopped_replica(task := process.view.task)
            and task.id not in daemon.unfinished_stops
        ):
            yield _key(process), False


def _key(process: Process) -> tuple[str, int]:
    return process.service.spec.annotations.name, process.member.slot


def _has_autostart(process: Process) -> bool:
    return options.of_service(process.service.spec).run_at_boot


def _needs_new_task(process: Process) -> bool:
    """Return whether its next start would be delayed, or would have an earlier definition."""
    return any(
        task.desired_state == api.TaskState.READY
        or task.spec_version != process.service.spec_version
        for task in process.waiting_tasks
    )


def is_assigned(cluster: Cluster) -> bool:
    """Return whether the node has learned of every task that is to start or to be cancelled."""
    return not cluster.has_manager or all(map(_is_settled, _program_tasks(cluster)))


def _is_settled(task: api.Task) -> bool:
    if not tasks.is_wanted(task):
        return tasks.is_terminal(task) or tasks.never_runs(task)
    is_accepted = api.TaskState.PREPARING <= task.status.state <= api.TaskState.RUNNING
    return is_accepted or task.desired_state == api.TaskState.READY


def has_waiting_tasks(cluster: Cluster) -> bool:
    return any(
        task.desired_state == api.TaskState.RUNNING and task.status.state < api.TaskState.RUNNING
        for task in _program_tasks(cluster)
    )


def _program_tasks(cluster: Cluster) -> Iterator[api.Task]:
    own = (task for by_id in cluster.tasks.values() for task in by_id.values())
    return (task for task in own if supervisor_programs.identify(task.service_annotations))

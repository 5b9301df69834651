"""Start and stop a node, its tasks and its supervisord, through systemd if it has a unit."""

import contextlib
import functools
import os
import re
import signal
import subprocess
import sys
import threading
import time
import xmlrpc.client
from collections.abc import Callable, Iterator, Mapping
from concurrent.futures import Future
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Final

import click

from swarmd.cli import supervisord as sv
from swarmd.cli.containers import clean_up_containers, remove_networks
from swarmd.cli.node_log import read_log
from swarmd.cli.node_report import NodeReport
from swarmd.cli.node_state import find_hung
from swarmd.cli.systemd import find_unit, prepare_unit, start_unit
from swarmd.ctl.boot import node_sections
from swarmd.ctl.command_line.warning import warn
from swarmd.errors import ExitStatus, SwarmError, UnavailableError
from swarmd.ipc.shutdown import request_shutdown
from swarmd.launcher import python_command
from swarmd.state import supervisords
from swarmd.state.state_dir import StateDir, supervisord_socket
from swarmd.state.supervisord_files import relocated_conf
from swarmd.state.supervisords import UNIX
from swarmd.supervision.exits import last_error
from swarmd.system import versions
from swarmd.system.processes.process_exits import has_exited

_POLL_SECONDS: Final = 0.05
_CHECK_SECONDS: Final = 1.0
_EXIT_SECONDS: Final = 10.0
_TRACEBACK_LINES: Final = 60
_EXITED_STATES: Final = frozenset({"FATAL", "EXITED", "STOPPED", "UNKNOWN", "BACKOFF"})
_STOP_IN_ORDER: Final = "workers.agent.executors.supervisor.holders"
_END_PROCESSES: Final = "workers.agent.executors.supervisor.leftovers"
_SAVE_EXITS: Final = "workers.agent.wiring.unseen_exits"
_TASK_NAME: Final = re.compile(r"\w+\.[0-9a-z]{25}")  # SLOT.ID


@dataclass(frozen=True, slots=True)
class StartFailure:
    """Why a node exited before it was ready."""

    reason: str
    cannot_boot: bool = False
    stopped_by_user: bool = False
    has_rival: bool = False
    """Whether another node holds the state directory. It and its tasks must be left alone."""


@contextlib.contextmanager
def report_errors() -> Iterator[None]:
    """Convert expected errors to command-line errors. The main group reports PermissionError."""
    try:
        yield
    except PermissionError:
        raise
    except (SwarmError, OSError, xmlrpc.client.Fault) as error:
        raise click.ClickException(str(error)) from error


def settled_report(state_dir: StateDir, deadline: float) -> NodeReport:
    """Wait for a node that is stopping to exit, and return the report."""
    wait(
        lambda: not NodeReport.read(state_dir).stopping,
        deadline,
        "the previous swarmd has not exited",
    )
    return NodeReport.read(state_dir)


def start_node(
    supervisord: sv.Supervisord,
    state_dir: StateDir,
    saved: Mapping[str, str],
    timeout: float,
    *,
    old_version: str = "",
) -> None:
    """Save the options, start the node and wait until it is ready."""
    begin = time.monotonic()
    managed = supervisord.is_managed(state_dir)
    if managed:
        sv.write_conf(state_dir, saved)
    running = supervisord.is_responding()
    sections = node_sections.find(state_dir.root) if managed and not running else []
    for section in sections:
        warn(f"{section} also runs swarmd: to keep only one supervisor, see `swarmd doctor`")
    unit = prepare_unit(state_dir) if managed else None
    if unit and unit.is_personal and running and unit.active_state in ("inactive", "failed"):
        unit = None  # It takes over after the next stop.
    if unit and unit.active_state not in ("active", "reloading"):
        if running and unit.active_state == "activating":
            sv.start_program(supervisord, state_dir)
        start_unit(unit, timeout)
        supervisord = sv.Supervisord(supervisord_socket(state_dir.root))
        if not (unit.enabled or unit.is_personal or sections):
            click.echo("To start swarmd at boot, run `systemctl enable swarmd`.", err=True)
    elif running:
        sv.start_program(supervisord, state_dir)
    elif unit:
        raise UnavailableError(sv.unreachable_message(unit.main_pid, unit.config.socket))
    else:
        supervisord = sv.launch(state_dir)
    wait_ready(supervisord, state_dir, timeout, begin=begin, old_version=old_version)


def wait_ready(
    supervisord: sv.Supervisord | None,
    state_dir: StateDir,
    timeout: float,
    *,
    begin: float,
    old_version: str = "",
) -> None:
    """Wait until the node is ready or locked, and print the result.

    `supervisord` is the one in which this command has started the node, if it has.
    """
    with contextlib.closing(_Progress("starting swarmd")) as progress:
        while True:
            report = NodeReport.read(state_dir)
            is_done = report.has_settled and not (
                supervisord and report.runs_outside(supervisord.pid())
            )
            if is_done or time.monotonic() > begin + timeout:
                break
            progress.show(str(report.facts.get("reason") or "") if report.alive else "")
            if supervisord and (failure := start_failure(supervisord, state_dir)):
                _fail_start(supervisord, state_dir, failure)
            if not (supervisord or report.alive):
                reason = report.facts.get("reason") or "see `swarmd logs`"
                raise click.ClickException(f"swarmd did not start: {reason}")
            time.sleep(_POLL_SECONDS)
    for warning in report.warnings:
        warn(warning)
    if report.ready:
        elapsed = time.monotonic() - begin
        version = (
            f", version {report.facts.get('version')} (was {old_version})" if old_version else ""
        )
        click.echo(f"swarmd is ready ({elapsed:.1f} s){version}")
    elif report.locked:
        click.echo("swarmd is running but locked: unlock it with `swarmd unlock`")
    elif report.is_unsupervised:
        raise click.ClickException(f"swarmd is {report.summary}. It retries; see `swarmd logs`")
    elif report.is_blocked:
        raise click.ClickException(
            f"swarmd is degraded: {report.facts['obstacle']}. Meanwhile, it runs its programs"
        )
    else:
        reason = report.facts.get("reason") or "no reason given"
        message = f"swarmd is not ready after {timeout:g} s: {reason}; see `swarmd logs`"
        raise click.ClickException(message)


def _fail_start(supervisord: sv.Supervisord, state_dir: StateDir, failure: StartFailure) -> None:
    """Report a failed start. Undo it, unless the node may have tasks and a retry may succeed."""
    message = f"swarmd did not start: {failure.reason}"
    if state_dir.tasks_db.exists() and not (failure.cannot_boot or failure.stopped_by_user):
        raise click.ClickException(f"{message}. supervisord retries until you run `swarmd stop`")
    supervisord.stop_program()
    if failure.has_rival:
        if supervisord.is_managed(state_dir) and not supervisord.tasks():
            supervisord.call("supervisor.shutdown")
    elif not count_tasks(state_dir):
        stop_supervisords(state_dir, time.monotonic() + _EXIT_SECONDS)
    raise click.ClickException(message)


def start_failure(supervisord: sv.Supervisord, state_dir: StateDir) -> StartFailure | None:
    """Return the reason if supervisord has seen the node exit."""
    try:
        info = supervisord.program()
    except (UnavailableError, sv.HungError):
        info = None
    if info is None or info["statename"] not in _EXITED_STATES or not info["start"]:
        return None
    report = NodeReport.read(state_dir)
    if report.runs_outside(supervisord.pid()):
        return StartFailure(describe_rival(report), cannot_boot=True, has_rival=True)
    if info["statename"] == "STOPPED":
        return StartFailure("it was stopped by another command", stopped_by_user=True)
    facts = report.facts
    cannot_boot = info["exitstatus"] == ExitStatus.CANNOT_BOOT
    if facts.get("phase") == "stopped" and facts.get("started", 0) >= info["start"]:
        if not facts["reason"]:
            return StartFailure("it was stopped by a signal", stopped_by_user=True)
        return StartFailure(facts["reason"], facts.get("cannot_boot", cannot_boot))
    logged = last_error("\n".join(read_log(state_dir)[-_TRACEBACK_LINES:]))
    cannot_boot = cannot_boot or logged.startswith("Error: ")  # an invalid option
    return StartFailure(logged.removeprefix("Error: ") or info["description"], cannot_boot)


def describe_rival(report: NodeReport) -> str:
    """Explain that the node was started in another way."""
    return (
        f"swarmd is already running (pid {report.pid}), started by {report.starter}. To replace"
        " it, first run `swarmd stop`. To keep only one supervisor, see `swarmd doctor`"
    )


def require_response(state_dir: StateDir, deadline: float) -> None:
    """Raise if a supervisord hangs, before the command changes anything."""
    if path := _find_hung(state_dir, deadline):
        raise click.ClickException(supervisords.describe_hang(state_dir, f"{UNIX}{path}"))


def _find_hung(state_dir: StateDir, deadline: float) -> Path | None:
    return find_hung(state_dir, max(_CHECK_SECONDS, deadline - time.monotonic()))


def end_hung_supervisord(state_dir: StateDir, deadline: float) -> bool:
    """Kill the node's own supervisord if it hangs, and return whether it did."""
    if (path := _find_hung(state_dir, deadline)) is None:
        return False
    directories = (state_dir.root, state_dir.supervisor)
    pids = [supervisords.find_pid(item) for item in directories if supervisord_socket(item) == path]
    if not any(pids) or time.monotonic() > deadline:
        raise click.ClickException(supervisords.describe_hang(state_dir, f"{UNIX}{path}"))
    warn("supervisord does not respond: stopping its programs, and then killing it")
    # The kernel would kill the programs with it, without their stop signal.
    end_processes(path, deadline)
    os.kill(pids[0], signal.SIGKILL)
    wait(functools.partial(has_exited, pids[0]), deadline, "supervisord has not exited")
    return True


def end_processes(socket: Path, deadline: float) -> None:
    """Stop the processes of a supervisord that has crashed or hangs."""
    _try_program(deadline, _END_PROCESSES, f"{UNIX}{socket}")


def shut_down(state_dir: StateDir, deadline: float) -> bool:
    """Stop the tasks, the node and its networks. Return whether the node was running."""
    was_running = stop_node(state_dir, deadline, with_tasks=True)
    stop_tasks(state_dir, deadline)
    clean_up_containers(state_dir, "stop", deadline)
    remove_networks(state_dir, deadline)
    return was_running


def stop_node(state_dir: StateDir, deadline: float, *, with_tasks: bool = False) -> bool:
    """Stop the node and return whether it was running.

    With `with_tasks`, the node first stops its tasks if it can. The caller stops any that remain.
    """
    report = NodeReport.read(state_dir)
    supervisord = sv.find_supervisord(state_dir, report.facts)
    pid = report.pid
    if with_tasks and pid and request_shutdown(pid):
        _wait_for_tasks(functools.partial(has_exited, pid), state_dir, deadline)
        pid = 0
    info = supervisord.program() if supervisord.is_responding() else None
    if info and info["statename"] in ("RUNNING", "STARTING", "BACKOFF"):
        supervisord.stop_program()
    elif not report.alive:
        return False
    elif pid and not report.stopping:  # a second SIGTERM would kill it
        os.kill(pid, signal.SIGTERM)
    wait(lambda: _has_stopped(supervisord, state_dir), deadline, "swarmd has not stopped")
    return True


def _has_stopped(supervisord: sv.Supervisord, state_dir: StateDir) -> bool:
    """Return whether the lock is free and supervisord has seen the exit, as a restart requires."""
    if NodeReport.read(state_dir).alive:
        return False
    info = supervisord.program() if supervisord.is_responding() else None
    return info is None or info["statename"] != "STOPPING"


def count_tasks(state_dir: StateDir) -> int:
    """Return the number of running host process tasks."""
    return _count_in_states(state_dir, "RUNNING", "STARTING", "STOPPING")


def _count_in_states(state_dir: StateDir, *states: str) -> int:
    infos = (info for supervisord in sv.supervisords(state_dir) for info in supervisord.tasks())
    return sum(info["statename"] in states for info in infos if _TASK_NAME.fullmatch(info["name"]))


def stop_tasks(state_dir: StateDir, deadline: float) -> None:
    """Stop the remaining host processes, each with its grace period."""
    if count_tasks(state_dir) or _has_lost_supervisord(state_dir):
        # If this fails, as in a damaged installation, the tasks still stop below, in no order.
        _wait_for_tasks(_start_program(_STOP_IN_ORDER, state_dir.root).done, state_dir, deadline)
    _save_exits(state_dir, deadline)
    for supervisord in sv.supervisords(state_dir):
        if supervisord.task_ids is not None:
            problem = versions.plugin_problem(supervisord.plugin_version())
            if problem and supervisord.tasks():
                raise UnavailableError(f"cannot stop the programs: {problem}")
            continue
        call = _in_thread(functools.partial(supervisord.call, "swarmd.stopAllTasks", seconds=None))
        _wait_for_tasks(call.done, state_dir, deadline)
        try:
            call.result()
        except xmlrpc.client.Fault as fault:
            message = f"the supervisord at {supervisord.socket_path} cannot stop programs: {fault}"
            raise UnavailableError(message) from fault
    _wait_for_tasks(lambda: count_tasks(state_dir) == 0, state_dir, deadline)
    _require_none_stuck(state_dir)


def _wait_for_tasks(have_stopped: Callable[[], bool], state_dir: StateDir, deadline: float) -> None:
    """Wait while the tasks can still stop. Their grace periods may have no other limit."""
    check_at = time.monotonic() + _CHECK_SECONDS
    while not have_stopped():
        if time.monotonic() > deadline:
            raise click.ClickException(
                "programs have not stopped in time: each is killed when its grace period ends"
            )
        if time.monotonic() > check_at:
            _require_none_stuck(state_dir)
            check_at = time.monotonic() + _CHECK_SECONDS
        time.sleep(_POLL_SECONDS)


def _require_none_stuck(state_dir: StateDir) -> None:
    for supervisord in sv.supervisords(state_dir):
        if supervisord.task_ids is None and (stuck := supervisord.stuck()):
            raise click.ClickException("\n".join(stuck))


def _save_exits(state_dir: StateDir, deadline: float) -> None:
    """Save the exits that only supervisord knows. If that fails, those tasks run again."""
    if _count_in_states(state_dir, "EXITED"):
        _try_program(deadline, _SAVE_EXITS, state_dir.root)


def _try_program(deadline: float, module: str, argument: object) -> None:
    wait(_start_program(module, argument).done, deadline, "the programs have not stopped")


def _start_program(module: str, argument: object) -> Future[Any]:
    command = python_command(module, str(argument))
    quiet = subprocess.DEVNULL  # It continues after a timeout, and must not hold a pipe open.
    return _in_thread(lambda: subprocess.call(command, stdout=quiet, stderr=quiet))  # noqa: S603


def _has_lost_supervisord(state_dir: StateDir) -> bool:
    """Return whether a supervisord was killed or lost its socket, so that processes may remain."""
    return any(
        (path.exists() or path.with_suffix(".pid").exists())
        and not sv.Supervisord(path).is_responding()
        for path in supervisords.sockets(state_dir)
    )


def _in_thread(call: Callable[[], Any]) -> Future[Any]:
    """Run a blocking call in a thread that does not delay the command's exit."""
    outcome: Future[Any] = Future()

    def run() -> None:
        try:
            outcome.set_result(call())
        except Exception as error:  # noqa: BLE001 - re-raised in the calling thread
            outcome.set_exception(error)

    threading.Thread(target=run, daemon=True).start()
    return outcome


def stop_supervisords(state_dir: StateDir, deadline: float) -> None:
    """Stop the supervisords that swarmd or its unit started. Containers keep running."""
    _save_exits(state_dir, deadline)
    unit = find_unit(state_dir)
    for supervisord in sv.supervisords(state_dir):
        conf, pid = supervisord.conf(), supervisord.call("supervisor.getPID")
        in_unit = unit is not None and unit.main_pid == pid
        if in_unit or (conf is not None and _is_own_conf(conf, state_dir)):
            # Not `systemctl stop`, which would also stop the containers.
            supervisord.call("supervisor.shutdown")
            wait(functools.partial(has_exited, pid), deadline, "supervisord has not exited")
        if in_unit:
            wait(lambda: not _unit_is_active(state_dir), deadline, "the unit has not stopped")
    if unit and not _unit_is_active(state_dir):
        unit.control("stop")  # waits for the unit, and cancels a pending start or retry


def _is_own_conf(conf: Path, state_dir: StateDir) -> bool:
    copies = map(relocated_conf, (state_dir.root, state_dir.supervisor))
    return conf.parent.resolve().is_relative_to(state_dir.root.resolve()) or conf in copies


def _unit_is_active(state_dir: StateDir) -> bool:
    unit = find_unit(state_dir)
    return unit is not None and unit.active_state in ("active", "reloading")


def wait(condition: Callable[[], bool], deadline: float, failure: str) -> None:
    while not condition():
        if time.monotonic() > deadline:
            message = f"{failure} in time: see `swarmd status` and `swarmd logs`"
            raise click.ClickException(message)
        time.sleep(_POLL_SECONDS)


class _Progress:
    """A progress line that is updated in place, shown only on a terminal."""

    def __init__(self, title: str) -> None:
        self._title = title
        self._started_at = time.monotonic()
        self._enabled = sys.stderr.isatty()

    def show(self, detail: str) -> None:
        if self._enabled:
            elapsed = time.monotonic() - self._started_at
            text = f"{self._title} … {elapsed:.1f} s" + (f" ({detail})" if detail else "")
            click.echo(f"\r\033[K{text}", nl=False, err=True)

    def close(self) -> None:
        if self._enabled:
            click.echo("\r\033[K", nl=False, err=True)

"""The commands that the systemd unit runs.

supervisord is the unit's main process, so that the node can restart without affecting its tasks.
Only these commands may notify systemd (NotifyAccess=exec).

After `deploy/install --back` the unit still runs these commands from the newer release, so they
must work with the previous version's node and plugin.
"""

import contextlib
import errno
import os
import resource
import shutil
import signal
import subprocess
import sys
import threading
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Final, NoReturn

import click

from swarmd.cli import lifecycle
from swarmd.cli import supervisord as sv
from swarmd.cli.last_options import flags, last_options
from swarmd.cli.node_report import NodeReport
from swarmd.cli.node_selection import CONFIG_OPTION, STATE_DIR_OPTION
from swarmd.cli.systemd import UNIT, UnitConfig, find_unit
from swarmd.cli.time_limits import NO_TIMEOUT
from swarmd.ctl.boot import node_sections
from swarmd.ctl.command_line.warning import format_warning, warn
from swarmd.errors import CannotBootError, ExitStatus, SwarmError, UnavailableError
from swarmd.launcher import python_command
from swarmd.state import supervisord_files, supervisords
from swarmd.state.state_dir import StateDir
from swarmd.supervision.environment import node_environment
from swarmd.system.files.flushing import flush_user_files
from swarmd.system.processes import cgroup_files
from swarmd.system.processes.process import MAX_OPEN_FILES, configure_process, require_limits
from swarmd.system.processes.process_exits import has_exited
from swarmd.system.service_managers.notify import EXTEND_INTERVAL_SECONDS, extend_timeout, notify
from swarmd.system.service_managers.units import is_host_stopping

_READY_SECONDS: Final = 60.0  # less than the unit's TimeoutStartSec
_POLL_SECONDS: Final = 0.1
_PROC: Final = Path("/proc")
_MIN_FREE_BYTES: Final = 1 << 20
_TRANSIENT_ERRORS: Final = (
    os.strerror(errno.EADDRNOTAVAIL),
    os.strerror(errno.ENOSPC),
    os.strerror(errno.EDQUOT),
    "Temporary failure in name resolution",
)
_CONFIGURATION: Final = click.option(
    "--configuration",
    required=True,
    type=click.Path(path_type=Path),
    help="Path of supervisord.conf.",
)


@click.group(hidden=True)
def unit() -> None:
    """Internal commands of the systemd unit."""


@unit.command()
@click.argument("executable", type=click.Path(path_type=Path))
@_CONFIGURATION
def start(executable: Path, configuration: Path) -> None:
    """Start supervisord, wait for the node, and make supervisord the unit's main process."""
    cancelled = threading.Event()
    signal.signal(signal.SIGTERM, lambda *_: cancelled.set())
    try:
        require_limits()
        config = UnitConfig.read(configuration)
    except (CannotBootError, UnavailableError) as error:
        _fail(str(error), retry=False)
    configure_process()
    flush_user_files([configuration], seconds=0)
    state_dir, supervisord = config.state_dir, sv.Supervisord(config.socket)
    pid, report = supervisord.pid(), NodeReport.read(state_dir)
    if report.runs_outside(pid):
        _fail(lifecycle.describe_rival(report), retry=False)
    if adopted := bool(pid):
        click.echo(f"adopting supervisord (pid {pid}), which was started outside the unit")
        sv.start_program(supervisord, state_dir)
    else:
        pid = _spawn(executable, configuration, state_dir)
        supervisord = sv.Supervisord(config.socket)
    if saved := last_options(state_dir):
        click.echo(f"using the options saved by `swarmd start`: {flags(saved)}")

    failure = _wait_started(supervisord, pid, state_dir, cancelled)
    if failure is None and not cancelled.is_set():
        _adopt_private_supervisord(state_dir)
        notify(MAINPID=str(pid), READY="1", STATUS="run `swarmd status` for the node's state")
        return
    if not adopted:
        # After a failed start, systemd skips ExecStop and sends SIGKILL.
        _terminate(pid)
    if failure is not None:
        _fail(failure.reason, retry=_should_retry(failure, state_dir))


@unit.command()
@_CONFIGURATION
def resume(configuration: Path) -> None:
    """Start the node if it is stopped while supervisord and the tasks are running."""
    with lifecycle.report_errors():
        config = UnitConfig.read(configuration)
        state_dir, supervisord = config.state_dir, sv.Supervisord(config.socket)
        if not supervisord.is_responding() or NodeReport.read(state_dir).alive:
            return
        sv.start_program(supervisord, state_dir)
        pid = supervisord.call("supervisor.getPID")
        if failure := _wait_started(supervisord, pid, state_dir, threading.Event()):
            supervisord.stop_program()
            _fail(failure.reason, retry=False)


@unit.command()
@_CONFIGURATION
def stop(configuration: Path) -> None:
    """Stop the tasks and then the node. systemd stops supervisord afterwards.

    A node that runs elsewhere stays up, and replaces the tasks that end with the unit.
    """
    pid, deadline = int(os.environ.get("MAINPID") or 0), time.monotonic() + NO_TIMEOUT
    if not pid and os.environ.get("EXIT_CODE") not in ("killed", "dumped"):
        return  # supervisord has exited after `swarmd stop`: containers keep running
    with lifecycle.report_errors():
        config = UnitConfig.read(configuration)
        state_dir, supervisord = config.state_dir, sv.Supervisord(config.socket)
        if not pid:  # After its crash, systemd would send the remaining processes only SIGKILL.
            lifecycle.end_processes(config.socket, deadline)
            return
        lifecycle.end_hung_supervisord(state_dir, deadline)
        if _has_node(config, pid) or is_host_stopping():
            with _extending_timeout(supervisord):
                lifecycle.shut_down(state_dir, deadline)
            return
        if private := supervisords.find_pid(state_dir.supervisor):
            with contextlib.suppress(OSError, KeyError):  # without cgroup v2
                if UNIT in _cgroup(private).split("/"):  # systemd would send it SIGKILL
                    _terminate(private)


@unit.command()
@CONFIG_OPTION
@STATE_DIR_OPTION
def leave(state_dir: Path, **_: object) -> None:
    """Before swarmd is removed: stop the node, and start each supervisord that it has replaced."""
    from swarmd.ctl.supervisord import leaving  # noqa: PLC0415 - the unit's start must be quick

    for section in node_sections.find_all():
        warn(
            f"your supervisord still runs swarmd: {section.removal}. Otherwise, it does not start"
            f" once {section.state_dir} is deleted"
        )
    directory = StateDir(state_dir)
    if not (stacks := leaving.find(directory)):
        return
    with lifecycle.report_errors():
        if own := find_unit(directory):
            own.control("stop")
        lifecycle.shut_down(directory, time.monotonic() + NO_TIMEOUT)
    for moved in stacks:
        try:
            click.echo(leaving.restore(moved, directory))
        except (OSError, SwarmError) as error:
            warn(f"start supervisord for {moved.settings.file}: {error}")


def _spawn(executable: Path, configuration: Path, state_dir: StateDir) -> int:
    """Start supervisord as an orphan, because systemd only waits for its own children."""
    with contextlib.suppress(OSError):  # supervisord reports the error
        sv.make_log_directory(state_dir)
        configuration = supervisord_files.choose_conf(state_dir.root, configuration)
    program: tuple[str, ...] = (str(executable),)
    is_own = executable.resolve().parent == Path(sys.executable).parent.resolve()
    if is_own and os.environ.get("PYTHONPATH"):
        # Only if necessary, because this changes the process name that monitoring tools look for.
        program = python_command("supervisor.supervisord")
    command = [*program, "--nodaemon", "--configuration", str(configuration)]
    # In a container, systemd may be unable to apply LimitNOFILE, and supervisord would exit.
    if (limit := resource.getrlimit(resource.RLIMIT_NOFILE)[1]) < MAX_OPEN_FILES:
        command.append(f"--minfds={limit}")
    environment = node_environment(os.environ) | supervisord_files.temporary_variables()
    in_background = ["/bin/sh", "-c", '"$@" >&2 & echo $!', "sh", *command]
    return int(subprocess.check_output(in_background, env=environment))  # noqa: S603


def _adopt_private_supervisord(state_dir: StateDir) -> None:
    """Move the supervisord of an earlier `swarmd run` into the unit, if it still has the tasks.

    In its login session, it would stop at a shutdown before the node can stop the tasks in order.
    """
    if pid := supervisords.find_pid(state_dir.supervisor):
        with contextlib.suppress(OSError, KeyError):  # without cgroup v2
            _, root = cgroup_files.mounts(_PROC)[cgroup_files.V2]
            (root / _cgroup("self").lstrip("/") / "cgroup.procs").write_text(str(pid))


def _cgroup(pid: int | str) -> str:
    return cgroup_files.of_process(pid, _PROC)[cgroup_files.V2]


def _has_node(config: UnitConfig, pid: int) -> bool:
    """Return whether the node is the unit's. The operator's supervisord may be restarting it."""
    if (report := NodeReport.read(config.state_dir)).pid:
        return not report.runs_outside(pid)
    last = sv.find_supervisord(config.state_dir, report.facts)
    return last.is_managed(config.state_dir) or last.socket_path == config.socket


def _wait_started(
    supervisord: sv.Supervisord, pid: int, state_dir: StateDir, cancelled: threading.Event
) -> lifecycle.StartFailure | None:
    """Wait for the node. One that is locked, degraded or waiting for managers counts as started."""
    deadline = time.monotonic() + _READY_SECONDS
    while not cancelled.is_set():
        if has_exited(pid):
            return lifecycle.StartFailure("supervisord exited: see `journalctl -u swarmd`")
        report = NodeReport.read(state_dir)
        if (report.has_settled and not report.runs_outside(pid)) or time.monotonic() > deadline:
            click.echo(f"swarmd is {report.summary}")
            for warning in report.warnings:
                click.echo(format_warning(warning))
            break
        if failure := lifecycle.start_failure(supervisord, state_dir):
            return None if failure.stopped_by_user else failure
        time.sleep(_POLL_SECONDS)
    return None


def _terminate(pid: int) -> None:
    """Stop a supervisord, which first stops its own node and tasks, and no others."""
    with contextlib.suppress(ProcessLookupError):
        os.kill(pid, signal.SIGTERM)
    while not has_exited(pid):
        extend_timeout()
        time.sleep(_POLL_SECONDS)


def _should_retry(failure: lifecycle.StartFailure, state_dir: StateDir) -> bool:
    """Retry after a crash, on a full disk, and if the network or the manager is not up yet."""
    options = NodeReport.read(state_dir).facts.get("options", {})
    unattended_join = bool(options.get("join_addr")) and not state_dir.join_settings.exists()
    return (
        not failure.cannot_boot
        or (unattended_join and not state_dir.node_certificate.exists())
        or any(error in failure.reason for error in _TRANSIENT_ERRORS)
        or shutil.disk_usage(state_dir.root).free < _MIN_FREE_BYTES
    )


def _fail(reason: str, *, retry: bool) -> NoReturn:
    message = f"swarmd did not start: {reason}"
    click.echo(message, err=True)
    notify(STATUS=message)
    sys.exit(ExitStatus.FAILED if retry else ExitStatus.CANNOT_BOOT)


@contextlib.contextmanager
def _extending_timeout(supervisord: sv.Supervisord) -> Iterator[None]:
    """Extend systemd's timeout for as long as supervisord responds and enforces grace periods."""
    finished = threading.Event()

    def extend() -> None:
        while not finished.wait(EXTEND_INTERVAL_SECONDS):
            with contextlib.suppress(sv.HungError):
                if supervisord.is_responding():
                    extend_timeout()

    threading.Thread(target=extend, daemon=True).start()
    try:
        yield
    finally:
        finished.set()

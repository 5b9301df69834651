"""Start, stop, restart and reload the node."""

import contextlib
import os
import signal
import time
from collections.abc import Mapping
from http.client import HTTPException
from pathlib import Path
from typing import Any

import click

from swarmd import __version__
from swarmd.cli import lifecycle, preflight, unsupervised, upgrade_check
from swarmd.cli import supervisord as sv
from swarmd.cli.join_settings import VARIABLES, JoinSettings
from swarmd.cli.last_options import flags, last_options, options_before
from swarmd.cli.node_report import NodeReport, describe_stale_node
from swarmd.cli.node_selection import CONFIG_OPTION, STATE_DIR_OPTION
from swarmd.cli.options import (
    RELOADABLE,
    environment,
    is_explicit,
    node_config,
    option_name,
    source_warnings,
)
from swarmd.cli.systemd import find_unit, installed_unit, prepare_unit
from swarmd.cli.time_limits import shutdown_deadline
from swarmd.config import ENGINE_API_SOCKET, NodeConfig
from swarmd.ctl.boot import boot_advice, personal_unit
from swarmd.ctl.command_line.warning import warn
from swarmd.errors import ExitStatus
from swarmd.ipc import dashboard_handover
from swarmd.ipc.messages import MANAGER
from swarmd.rpc.unix_http import UnixConnection
from swarmd.state import locations, supervisords
from swarmd.state.state_dir import StateDir, make_private, remove_file, supervisord_socket


def start(ctx: click.Context, /, forget_options: bool, timeout: float, **values: Any) -> None:
    """Start the node with the options of `swarmd start`, and wait until it is ready."""
    config = node_config(values)
    state_dir = StateDir(config.state_dir)
    explicit = environment(ctx)
    report = lifecycle.settled_report(state_dir, time.monotonic() + timeout)
    _warn_about_sources(ctx, state_dir)
    join = (
        None
        if VARIABLES.isdisjoint(explicit) or not config.join_addr
        else JoinSettings.from_config(config)
    )
    if state_dir.node_certificate.exists() and config.join_addr:
        from swarmd.cli.membership import check_already_joined  # noqa: PLC0415 - loads gRPC

        check_already_joined(config, explicit=join is not None)
    elif is_explicit(ctx, "availability") and not config.join_addr:
        warn("--availability has no effect without --join-addr: use `swarmctl node drain`")
    upgrade_check.check_node(state_dir)
    if report.alive:
        lifecycle.require_response(state_dir, time.monotonic() + timeout)
        _require_same_options(config, report, explicit, forget=forget_options)
    if report.ready:
        click.echo(f"swarmd is already running: pid {report.pid}")
        _check_boot(state_dir)
        return
    with lifecycle.report_errors():
        if report.alive:
            lifecycle.wait_ready(None, state_dir, timeout, begin=time.monotonic())
            return
        upgrade_check.check_plugins(state_dir)
        previous = {} if forget_options else preflight.saved_options(state_dir)
        if kept := previous.keys() - explicit.keys():
            click.echo(f"using saved options: {flags(kept)}", err=True)
        saved = preflight.options_to_save(previous | explicit)
        preflight.check_start(state_dir, saved, join)
        if forget_options and not preflight.uses_saved_options(state_dir):
            sv.write_conf(state_dir, {})
            warn("cleared the saved options, but not those in the section of your supervisord")
        supervisord = preflight.supervisord_for_start(state_dir)
        _prepare_state_dir(config, join)
        try:
            lifecycle.start_node(supervisord, state_dir, saved, timeout)
        finally:
            remove_file(state_dir.force_new_cluster)
    _check_boot(state_dir)


def _check_boot(state_dir: StateDir) -> None:
    """Warn if nothing starts a personal node at boot."""
    if not (personal_unit.is_personal(state_dir.root) and preflight.uses_saved_options(state_dir)):
        return
    unit = prepare_unit(state_dir)
    if (unit is None or unit.is_personal) and (warning := boot_advice.personal_warning()):
        warn(warning)


def _prepare_state_dir(config: NodeConfig, join: JoinSettings | None) -> None:
    """Create the state directory and write the options that apply to this start only."""
    state_dir = StateDir(config.state_dir)
    try:
        make_private(state_dir.root)
    except PermissionError as error:
        message = f"{error.filename} is not writable: start as root, or use another --state-dir"
        raise click.ClickException(message) from error
    if join:
        join.save(state_dir)
    if config.force_new_cluster:
        state_dir.force_new_cluster.touch()


def _warn_about_sources(ctx: click.Context, state_dir: StateDir) -> None:
    for warning in source_warnings(ctx):
        warn(warning)
    if is_explicit(ctx, "state_dir") or is_explicit(ctx, "config") or find_unit(state_dir):
        return
    if locations.default() is locations.SYSTEM and (unit := installed_unit()):
        warn(
            f"the systemd unit runs swarmd in {unit.config.state_dir.root}, not {state_dir.root}:"
            " change the paths in /etc/swarmd/supervisord.conf to start this one at boot"
        )


def _require_same_options(
    config: NodeConfig, report: NodeReport, explicit: Mapping[str, str], *, forget: bool
) -> None:
    """Fail if the running node does not have the requested options."""
    state_dir = StateDir(config.state_dir)
    saved, running = options_before(state_dir), report.facts.get("options", {})
    requested = config.public_options()
    different = set()
    for variable, value in preflight.options_to_save(explicit).items():
        name = option_name(variable)
        if saved.get(variable) != value and (
            name not in running or running[name] != requested[name]
        ):
            different.add(name)
    if config.force_new_cluster:
        different.add("force_new_cluster")
    if config.join_addr and not report.ready and running.get("join_addr") != config.join_addr:
        different.add("join_addr")
    if forget and last_options(state_dir).keys() - explicit.keys():
        different.add("forget_options")
    if different:
        raise click.ClickException(
            f"swarmd is already running; not applied: {flags(different)}. Run `swarmd stop`"
            " (programs keep running) and repeat this command"
        )


def stop(state_dir: Path, timeout: float, *, tasks: bool) -> None:
    """Stop the node gracefully, and wait until it has exited."""
    directory = StateDir(state_dir)
    deadline = shutdown_deadline(timeout) if tasks else time.monotonic() + timeout
    with lifecycle.report_errors():
        was_hung = tasks and lifecycle.end_hung_supervisord(directory, deadline)
        if not tasks:
            lifecycle.require_response(directory, deadline)
        elif was_hung and (unit := find_unit(directory)):
            unit.control("stop")  # systemd would start it again.
        running = lifecycle.count_tasks(directory)
        was_running = (lifecycle.shut_down if tasks else lifecycle.stop_node)(directory, deadline)
        if not lifecycle.count_tasks(directory):
            lifecycle.stop_supervisords(directory, deadline)
    click.echo("swarmd is stopped" if was_running or was_hung else "swarmd is not running")
    if warning := unsupervised.describe(directory):
        click.echo("\n".join(warning))
    elif running and not was_running:
        click.echo("1 process stopped" if running == 1 else f"{running} processes stopped")
    if not was_running and (holder := describe_stale_node(directory)):
        raise click.ClickException(holder)


def restart(config: Path | None, state_dir: Path, timeout: float) -> None:
    """Restart the node with its saved options, without stopping its tasks."""
    directory = StateDir(state_dir)
    report = NodeReport.read(directory)
    lifecycle.require_response(directory, time.monotonic() + timeout)
    supervisord = preflight.supervisord_for_start(directory, "restart")
    with lifecycle.report_errors():
        has_node = locations.has_been_started(str(state_dir)) or find_unit(directory)
        if not supervisord.is_responding() and (report.alive or not has_node):
            raise click.ClickException(_restart_error(report, directory))
        upgrade_check.check_node(directory)
        upgrade_check.check_plugins(directory)
        saved = preflight.saved_options(directory)
        if preflight.uses_saved_options(directory):
            _warn_about_other_config(config, preflight.parse_options(directory, saved))
            next_config = preflight.check_start(directory, saved)
            preflight.check_listeners(
                next_config, report, manager=report.facts.get("role") == MANAGER
            )
            sv.write_conf(directory, saved)  # If this fails, the node must keep running.
        if saved:
            click.echo(f"using saved options: {flags(saved)}", err=True)
        old_version = str(report.facts.get("version", ""))
        with contextlib.ExitStack() as stack:
            if report.alive and report.facts.get("role") == MANAGER and old_version != __version__:
                from swarmd.cli import version_change  # noqa: PLC0415 - loads gRPC

                stack.enter_context(version_change.switching(report, directory, timeout))
            stack.enter_context(dashboard_handover.holding(directory, _start_web_process))
            lifecycle.stop_node(directory, time.monotonic() + timeout)
            lifecycle.start_node(supervisord, directory, saved, timeout, old_version=old_version)


def _start_web_process(state_dir: StateDir) -> None:
    """Send a request to the Engine API, whose first client starts that process."""
    control = Path(NodeReport.read(state_dir).facts.get("control_api", "/"))
    connection = UnixConnection(str(control.parent / ENGINE_API_SOCKET))
    with contextlib.closing(connection), contextlib.suppress(OSError, HTTPException):
        connection.request("HEAD", "/_ping")
        connection.getresponse()


def _warn_about_other_config(config: Path | None, node_context: click.Context) -> None:
    if (
        config
        and is_explicit(click.get_current_context(), "config")
        and config.absolute() != node_context.params["config"]
    ):
        warn(f"swarmd does not read {config}: run `swarmd stop`, then `swarmd start --config`")


def _restart_error(report: NodeReport, state_dir: StateDir) -> str:
    if pid := supervisords.find_pid(state_dir.root):
        return sv.unreachable_message(pid, supervisord_socket(state_dir.root))
    if report.pid:
        return f"swarmd (pid {report.pid}) was started by {report.starter}: restart it from there"
    return f"no supervisord runs swarmd for {state_dir.root}: run `swarmd start`"


@click.command(short_help="Reload the configuration file.")
@CONFIG_OPTION
@STATE_DIR_OPTION
def reload(config: Path | None, state_dir: Path) -> None:
    """Reload the configuration file. Only the log level can change without a restart."""
    report = NodeReport.read(StateDir(state_dir))
    if not report.pid:
        click.echo("swarmd is not running", err=True)
        raise SystemExit(ExitStatus.STOPPED)
    if report.facts.get("supervisord") and preflight.uses_saved_options(StateDir(state_dir)):
        _check_reload(StateDir(state_dir), config, report)
    os.kill(report.pid, signal.SIGHUP)
    click.echo(f"swarmd (pid {report.pid}) is reloading its configuration")


def _check_reload(state_dir: StateDir, config: Path | None, report: NodeReport) -> None:
    """Validate the node's configuration file and warn about changes that need a restart."""
    saved = last_options(state_dir)
    with lifecycle.report_errors():
        requested = preflight.check_start(state_dir, saved).public_options()
    ctx = preflight.parse_options(state_dir, saved)
    _warn_about_other_config(config, ctx)
    running = report.facts.get("options", {})
    names = ((ctx.default_map or {}).keys() & running.keys()) - RELOADABLE
    if changed := [name for name in names if running[name] != requested[name]]:
        warn(f"run `swarmd restart` to apply {flags(changed)}")

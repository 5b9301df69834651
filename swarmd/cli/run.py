"""`swarmd run`, the parent process of the node."""

import asyncio
import contextlib
import os
import sys
from functools import partial
from pathlib import Path
from typing import Any

import click

from swarmd.cli import upgrade_check
from swarmd.cli.join_settings import with_join_settings
from swarmd.cli.last_options import STATE_DIR, flags, last_options
from swarmd.cli.node_report import is_locked
from swarmd.cli.node_selection import ARGUMENTS
from swarmd.cli.options import (
    node_config,
    node_options,
    not_overridden,
    source_warnings,
    with_live_changes,
)
from swarmd.common import logs
from swarmd.config import NodeConfig
from swarmd.errors import CannotBootError, ExitStatus, InvalidArgumentError
from swarmd.state.state_dir import StateDir, remove_file
from swarmd.system.files.flushing import flush_user_files
from swarmd.system.processes.process import require_limits
from swarmd.system.service_managers.units import flush_links


@click.command()
@node_options
@click.pass_context
def run(ctx: click.Context, /, **_: Any) -> None:
    """Run the node in the foreground, with its saved options and the options given here.

    After Ctrl+C, its programs keep running, but nothing restarts them until the node starts again.
    `swarmd stop --tasks` stops them.
    """
    run_in_foreground(ctx)


def run_in_foreground(ctx: click.Context) -> None:
    try:
        require_limits()
    except CannotBootError as error:
        click.echo(f"Error: {error}", err=True)
        sys.exit(ExitStatus.CANNOT_BOOT)
    # Imported here because the other commands do not need it.
    from swarmd.node import run_node  # noqa: PLC0415

    state_dir = StateDir(ctx.params["state_dir"])
    upgrade_check.check_node(state_dir)
    if saved := not_overridden(ctx, last_options(state_dir)):
        # Parse again, because a saved option can select the file or change another default.
        os.environ.update(saved | {STATE_DIR: str(state_dir.root)})
        ctx = run.make_context("run", ctx.meta[ARGUMENTS], ctx.parent)
    values = with_join_settings(ctx)
    marker = state_dir.force_new_cluster
    if marker.exists():
        remove_file(marker)
        values["force_new_cluster"] = True
    config = node_config(values)
    logs.set_up("swarmd", config.log_level, config.log_format)
    if saved:
        logs.get_logger(__name__).info("using saved options", extra=logs.fields(flags=flags(saved)))
    for warning in source_warnings(ctx):
        logs.get_logger(__name__).warning(warning)

    _flush_settings(ctx)

    def reload() -> NodeConfig:
        _flush_settings(ctx)
        try:
            return with_live_changes(config, ctx)
        except click.ClickException as error:
            raise InvalidArgumentError(error.format_message()) from error

    on_closed = partial(_warn_about_tasks, state_dir)
    sys.exit(asyncio.run(run_node(config, reload, on_closed=on_closed)))


def _flush_settings(ctx: click.Context) -> None:
    """Sync the operator's files that make the next boot start the node with these options."""
    paths = [Path(ctx.params[name]) for name in ("config", "join_token_file") if ctx.params[name]]
    if directory := ctx.params["engine_api_tls"]:
        paths += Path(directory).glob("*.pem")
    flush_user_files(paths, seconds=0)
    flush_links(seconds=0)


def _warn_about_tasks(state_dir: StateDir) -> None:
    """Log the tasks that keep running. Under supervisord, `swarmd stop` prints them instead."""
    # The directory may be unusable, and an upgrade may have deleted this release's modules.
    with contextlib.suppress(OSError, ImportError):
        if not (os.environ.get("SUPERVISOR_ENABLED") or is_locked(state_dir)):
            from swarmd.cli import unsupervised  # noqa: PLC0415 - loads supervisor

            if warning := unsupervised.describe(state_dir):
                logs.get_logger(__name__).warning(" ".join(warning))

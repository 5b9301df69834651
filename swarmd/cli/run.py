"""`swarmd run`, the parent process of the node."""

import asyncio
import contextlib
import os
import sys
from functools import partial
from typing import Any

import click

from swarmd import logs
from swarmd.cli.join_settings import with_join_settings
from swarmd.cli.node_report import is_locked
from swarmd.cli.options import node_config, node_options, source_warnings, with_live_changes
from swarmd.config import NodeConfig
from swarmd.errors import InvalidArgumentError
from swarmd.state.state_dir import StateDir


@click.command()
@node_options
@click.pass_context
def run(ctx: click.Context, /, **_: Any) -> None:
    """Run the node in the foreground.

    After Ctrl+C, its programs keep running, but nothing restarts them until the node starts again.
    `swarmd stop --tasks` stops them.
    """
    run_in_foreground(ctx)


def run_in_foreground(ctx: click.Context) -> None:
    # Imported here because the other commands do not need it.
    from swarmd.node import run_node  # noqa: PLC0415

    values = with_join_settings(ctx)
    marker = StateDir(values["state_dir"]).force_new_cluster
    if marker.exists():
        marker.unlink()
        values["force_new_cluster"] = True
    config = node_config(values)
    logs.set_up("swarmd", config.log_level, config.log_format)
    for warning in source_warnings(ctx):
        logs.get_logger(__name__).warning(warning)

    def reload() -> NodeConfig:
        try:
            return with_live_changes(config, ctx)
        except click.ClickException as error:
            raise InvalidArgumentError(error.format_message()) from error

    on_closed = partial(_warn_about_tasks, StateDir(config.state_dir))
    sys.exit(asyncio.run(run_node(config, reload, on_closed=on_closed)))


def _warn_about_tasks(state_dir: StateDir) -> None:
    """Log the tasks that keep running. Under supervisord, `swarmd stop` prints them instead."""
    # The directory may be unusable, and an upgrade may have deleted this release's modules.
    with contextlib.suppress(OSError, ImportError):
        if not (os.environ.get("SUPERVISOR_ENABLED") or is_locked(state_dir)):
            from swarmd.cli import unsupervised  # noqa: PLC0415 - loads supervisor

            if warning := unsupervised.describe(state_dir):
                logs.get_logger(__name__).warning(" ".join(warning))

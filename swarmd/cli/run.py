"""`swarmd run`, the parent process of the node."""

import asyncio
import sys
from typing import Any

import click

from swarmd import logs
from swarmd.cli.join_settings import with_join_settings
from swarmd.cli.options import node_config, node_options, source_warnings, with_live_changes
from swarmd.config import NodeConfig
from swarmd.errors import InvalidArgumentError
from swarmd.state.state_dir import StateDir


@click.command()
@node_options
@click.pass_context
def run(ctx: click.Context, /, **_: Any) -> None:
    """Run the node in the foreground."""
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

    sys.exit(asyncio.run(run_node(config, reload)))

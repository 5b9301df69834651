"""The swarmd command: a click group; alone, or as `run`, it is the node in the foreground."""

import asyncio
import difflib
import importlib
import os
import signal
import sys
from typing import Any, Final

import click
from click.core import ParameterSource

from swarmd import __version__, logs
from swarmd.cli.join_settings import with_join_settings
from swarmd.cli.last_options import supervised_options
from swarmd.cli.options import (
    COMMAND_FOLLOWS,
    node_config,
    node_options,
    source_warnings,
    with_live_changes,
)
from swarmd.config import NodeConfig
from swarmd.errors import InvalidArgumentError
from swarmd.state.state_dir import StateDir
from swarmd.system.stdio import guard_stdio

_LATE: Final = {
    "chaos": "swarmd.cli.chaos",
    "completion": "swarmd.cli.completion",
    "doctor": "swarmd.cli.doctor.command",
    "import": "swarmd.cli.import_swarm",
    "join": "swarmd.cli.membership",
    "leave": "swarmd.cli.membership",
    "logs": "swarmd.cli.logs",
    "reload": "swarmd.cli.service",
    "restart": "swarmd.cli.service",
    "restore": "swarmd.cli.restore",
    "start": "swarmd.cli.service",
    "status": "swarmd.cli.status",
    "stop": "swarmd.cli.service",
    "store": "swarmd.cli.store",
    "supervisord-config": "swarmd.cli.supervisord_config",
    "unit": "swarmd.cli.unit",
    "unlock": "swarmd.cli.unlock",
}
_FUNCTIONS: Final = {"import": "import_swarm", "supervisord-config": "supervisord_config"}


class LazyGroup(click.Group):
    """A group whose commands are imported when asked for.

    The parent of a node is this program, and stays for as long as the node: what only the other
    commands need (rich, grpc, supervisor) would double its memory.
    """

    def main(self, *args: Any, **options: Any) -> Any:
        """click's own, wherever its output goes."""
        with guard_stdio():
            return super().main(*args, **options)

    def list_commands(self, ctx: click.Context) -> list[str]:
        """Every command, imported or not."""
        return sorted({*super().list_commands(ctx), *_LATE})

    def get_command(self, ctx: click.Context, cmd_name: str) -> click.Command | None:
        """The command, imported now where it was not yet."""
        if cmd_name not in _LATE:
            return super().get_command(ctx, cmd_name)
        module = importlib.import_module(_LATE[cmd_name])
        found: click.Command = getattr(module, _FUNCTIONS.get(cmd_name, cmd_name))
        return found

    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        """click's own; a command that follows reads the settings file itself."""
        os.environ.update(supervised_options(os.environ))
        ctx.meta[COMMAND_FOLLOWS] = bool(args) and not args[0].startswith("-")
        return super().parse_args(ctx, args)

    def resolve_command(
        self, ctx: click.Context, args: list[str]
    ) -> tuple[str | None, click.Command | None, list[str]]:
        """click's own; raises UsageError with the command that was meant."""
        if self.get_command(ctx, args[0]) is None and not args[0].startswith("-"):
            names = self.list_commands(ctx)
            begin = [name for name in names if name.startswith(args[0])]
            near = begin or difflib.get_close_matches(args[0], names, n=1)
            meant = " or ".join(map(repr, near))
            hint = f" Did you mean {meant}?" if near else " `swarmd --help` lists them."
            ctx.fail(f"No such command {args[0]!r}.{hint}")
        return super().resolve_command(ctx, args)

    def invoke(self, ctx: click.Context) -> Any:
        """click's own; whose node it is, is told to who may not look after it."""
        try:
            return super().invoke(ctx)
        except PermissionError as error:
            message = f"{error.filename} belongs to another user: run this as that user (sudo)"
            raise click.ClickException(message) from error

    def format_options(self, ctx: click.Context, formatter: click.HelpFormatter) -> None:
        """The commands; the options of a node would push them off the screen."""
        self.format_commands(ctx, formatter)
        own = [one for one in self.get_params(ctx) if {"--version", "--help"} & set(one.opts)]
        with formatter.section("Options"):
            formatter.write_dl([record for one in own if (record := one.get_help_record(ctx))])
        formatter.write_paragraph()
        formatter.write_text("`swarmd run --help` lists the options of a node.")


@click.group(
    cls=LazyGroup,
    invoke_without_command=True,
    context_settings={"help_option_names": ["-h", "--help"]},
)
@click.version_option(__version__, "--version", "-v", message="swarmd %(version)s")
@node_options
@click.pass_context
def main(ctx: click.Context, /, **values: Any) -> None:
    """Run a node of a swarm cluster. Alone, swarmd does what `swarmd run` does."""
    if ctx.invoked_subcommand is None:
        _run(ctx)
    if ctx.invoked_subcommand != "run" and signal.getsignal(signal.SIGINT) is signal.SIG_DFL:
        signal.signal(
            signal.SIGINT, signal.default_int_handler
        )  # these commands clean up after Ctrl+C
    for name in values:
        if ctx.get_parameter_source(name) == ParameterSource.COMMANDLINE:
            flag = "--" + name.replace("_", "-")
            raise click.UsageError(
                f"{flag} stands before the command: put it behind {ctx.invoked_subcommand}."
            )


@main.command()
@node_options
@click.pass_context
def run(ctx: click.Context, /, **_: Any) -> None:
    """Run the node in the foreground, until Ctrl+C."""
    _run(ctx)


@main.command()
def version() -> None:
    """Print the version of swarmd."""
    click.echo(f"swarmd {__version__}")


@main.command("help", hidden=True)
@click.pass_context
def show_help(ctx: click.Context) -> None:
    """Like --help, for users who type `help`."""
    click.echo(ctx.find_root().get_help())


def _run(ctx: click.Context) -> None:
    # Here, and not above: the other commands have no use for the parent's code.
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

"""The root `swarmd` command group, and `swarmd run`."""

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
from swarmd.command_line.masked_group import MaskedGroup
from swarmd.command_line.shell_completion import completion_command
from swarmd.config import NodeConfig
from swarmd.errors import InvalidArgumentError
from swarmd.state.state_dir import StateDir
from swarmd.system.stdio import guard_stdio

_LAZY_COMMANDS: Final = {
    "chaos": "swarmd.cli.chaos",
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


class LazyGroup(MaskedGroup):
    """A group that imports its commands on demand.

    This program is also the node's long-lived parent process. The other commands' dependencies
    (rich, grpc, supervisor) would double its memory use.
    """

    def main(self, *args: Any, **options: Any) -> Any:
        """Run the command, handling closed streams and output errors."""
        with guard_stdio():
            return super().main(*args, **options)

    def list_commands(self, ctx: click.Context) -> list[str]:
        """Return all command names without importing the commands."""
        return sorted({*super().list_commands(ctx), *_LAZY_COMMANDS})

    def get_command(self, ctx: click.Context, cmd_name: str) -> click.Command | None:
        """Return a command, importing it if necessary."""
        if cmd_name not in _LAZY_COMMANDS:
            return super().get_command(ctx, cmd_name)
        module = importlib.import_module(_LAZY_COMMANDS[cmd_name])
        command: click.Command = getattr(module, _FUNCTIONS.get(cmd_name, cmd_name))
        return command

    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        """Apply the saved options, and leave the configuration file to any subcommand."""
        os.environ.update(supervised_options(os.environ))
        ctx.meta[COMMAND_FOLLOWS] = bool(args) and not args[0].startswith("-")
        return super().parse_args(ctx, args)

    def resolve_command(
        self, ctx: click.Context, args: list[str]
    ) -> tuple[str | None, click.Command | None, list[str]]:
        """Resolve a command name, suggesting similar ones if it is unknown."""
        if self.get_command(ctx, args[0]) is None and not args[0].startswith("-"):
            names = self.list_commands(ctx)
            prefixed = [name for name in names if name.startswith(args[0])]
            matches = prefixed or difflib.get_close_matches(args[0], names, n=1)
            suggestions = " or ".join(map(repr, matches))
            hint = f" Did you mean {suggestions}?" if matches else " `swarmd --help` lists them."
            ctx.fail(f"No such command {args[0]!r}.{hint}")
        return super().resolve_command(ctx, args)

    def invoke(self, ctx: click.Context) -> Any:
        """Run the command, and explain permission errors."""
        try:
            return super().invoke(ctx)
        except PermissionError as error:
            message = f"{error.filename} belongs to another user: run this as that user (sudo)"
            raise click.ClickException(message) from error

    def format_options(self, ctx: click.Context, formatter: click.HelpFormatter) -> None:
        """List the commands, and omit the long list of node options."""
        self.format_commands(ctx, formatter)
        common = [
            param for param in self.get_params(ctx) if {"--version", "--help"} & set(param.opts)
        ]
        with formatter.section("Options"):
            formatter.write_dl(
                [record for param in common if (record := param.get_help_record(ctx))]
            )
        formatter.write_paragraph()
        formatter.write_text("Run `swarmd run --help` for the node options.")


@click.group(
    cls=LazyGroup,
    invoke_without_command=True,
    context_settings={"help_option_names": ["-h", "--help"]},
)
@click.version_option(__version__, "--version", "-v", message="swarmd %(version)s")
@node_options
@click.pass_context
def main(ctx: click.Context, /, **values: Any) -> None:
    """Run and manage a swarm node. The default command is `swarmd run`."""
    if ctx.invoked_subcommand is None:
        _run(ctx)
    if ctx.invoked_subcommand != "run" and signal.getsignal(signal.SIGINT) is signal.SIG_DFL:
        # These commands need KeyboardInterrupt to clean up.
        signal.signal(signal.SIGINT, signal.default_int_handler)
    for name in values:
        if ctx.get_parameter_source(name) == ParameterSource.COMMANDLINE:
            flag = "--" + name.replace("_", "-")
            raise click.UsageError(
                f"{flag} must follow the command: put it after {ctx.invoked_subcommand}."
            )


@main.command()
@node_options
@click.pass_context
def run(ctx: click.Context, /, **_: Any) -> None:
    """Run the node in the foreground."""
    _run(ctx)


@main.command()
def version() -> None:
    """Print the version of swarmd."""
    click.echo(f"swarmd {__version__}")


main.add_command(completion_command("swarmd"))


@main.command("help", hidden=True)
@click.pass_context
def show_help(ctx: click.Context) -> None:
    """Show the main help screen."""
    click.echo(ctx.find_root().get_help())


def _run(ctx: click.Context) -> None:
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

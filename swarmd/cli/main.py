"""The root `swarmd` command group.

This program is also the node's long-lived parent process, and `swarmd status` must start quickly.
Each command therefore imports only what it needs.
"""

# ruff: noqa: PLC0415

import os
import signal
from pathlib import Path
from typing import Any, Final

import click
from click.core import ParameterSource

from swarmd import __version__
from swarmd.cli import node_selection
from swarmd.ctl import daily
from swarmd.ctl.command_line import hints
from swarmd.ctl.command_line.click_extensions import AliasedGroup, LazyCommand
from swarmd.ctl.command_line.shell_completion import completion_command
from swarmd.ctl.settings import SETTINGS_READER

_WITH_NODE: Final = {
    "status": "status",
    **dict.fromkeys(("start", "stop", "restart"), "verbs"),
    "logs": "logs",
}
"""The modules of the daily commands that apply to the node if they have no name."""


def _command(module: str, summary: str, attribute: str = "") -> LazyCommand:
    return LazyCommand(f"swarmd.cli.{module}", summary, "Node commands", attribute)


_COMMANDS: Final = {
    **daily.COMMANDS,
    **{
        name: daily.COMMANDS[name]._replace(module=f"swarmd.cli.{module}")
        for name, module in _WITH_NODE.items()
    },
    "run": _command("run", "Run the node in the foreground (the default command)"),
    "doctor": _command("doctor.command", "Check this host, and print a fix for each problem"),
    "join": _command("membership", "Join a cluster"),
    "leave": _command("membership", "Leave the cluster"),
    "reload": _command("service", "Reload the configuration file"),
    "unlock": _command("unlock", "Unlock a manager"),
    "restore": _command("restore", "Restore a cluster from a backup"),
    "import": _command("import_swarm", "Import a Docker swarm", "import_swarm"),
    "store": _command("store", "Inspect this manager's store"),
    "supervisord-config": _command(
        "supervisord_config",
        "Print a program section for your own supervisord",
        "supervisord_config",
    ),
    "completion": _command("main", "Print a shell completion script"),
    "version": _command("main", ""),
    "help": _command("main", "", "show_help"),
    "chaos": _command("chaos", ""),
    "supervisor-endpoint": LazyCommand("swarmd.supervisor_endpoint.main", "", "", "main"),
    "unit": _command("unit", ""),
}


class RootGroup(AliasedGroup):
    """A group that has the options of `swarmd run`, unless its first argument is a command."""

    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        if "SUPERVISOR_PROCESS_NAME" in os.environ:
            from swarmd.cli.last_options import supervised_options

            os.environ.update(supervised_options(os.environ))
        if args[:1] == ["reload"] and args[1:] and not args[1].startswith("-"):
            hint = hints.find_equivalent("reload", "swarmd")
            ctx.fail(f"`reload` applies to swarmd's configuration, and takes no name. {hint}")
        ctx.meta[__name__] = not args or args[0].startswith("-")
        ctx.meta[node_selection.ARGUMENTS] = args[:] if ctx.meta[__name__] else args[1:]
        ctx.meta[SETTINGS_READER] = node_selection.read_settings
        return super().parse_args(ctx, args)

    def get_params(self, ctx: click.Context) -> list[click.Parameter]:
        run = ctx.meta.get(__name__) and self.get_command(ctx, "run")
        return [*super().get_params(ctx), *(run.params if run else ())]

    def adapt(self, command: click.Command, lazy: LazyCommand) -> click.Command:
        return node_selection.with_node(command) if lazy in daily.COMMANDS.values() else command

    def invoke(self, ctx: click.Context) -> Any:
        """Run the command, and explain permission errors and a deleted working directory."""
        try:
            return super().invoke(ctx)
        except PermissionError as error:
            message = f"{error.filename} belongs to another user: run this as that user (sudo)"
            raise click.ClickException(message) from error
        except FileNotFoundError as error:
            if error.filename or Path("/proc/self/cwd").resolve().exists():
                raise
            message = "the current directory has been deleted: change to another one"
            raise click.ClickException(message) from error

    def format_options(self, ctx: click.Context, formatter: click.HelpFormatter) -> None:
        """List the commands, and omit the long list of node options."""
        self.format_commands(ctx, formatter)
        formatter.write_paragraph()
        formatter.write_text(
            "For alerts and clusters, see `swarmctl`; for options, `swarmd run --help`."
        )


@click.group(
    "swarmd",
    cls=RootGroup,
    lazy_commands=_COMMANDS,
    suggestions={
        name: f"swarmctl {name}" for name in ("node", "secret", "service", "stack", "stats", "ui")
    },
    invoke_without_command=True,
    context_settings={"help_option_names": ["-h", "--help"]},
)
@click.version_option(__version__, "--version", "-v", message="swarmd %(version)s")
@click.pass_context
def main(ctx: click.Context, /, **values: Any) -> None:
    """Keep programs running. Without a name, start and stop apply to swarmd."""
    if ctx.invoked_subcommand is None:
        from swarmd.cli.run import run_in_foreground

        run_in_foreground(ctx)
    if ctx.invoked_subcommand != "run" and signal.getsignal(signal.SIGINT) is signal.SIG_DFL:
        # These commands need KeyboardInterrupt to clean up.
        signal.signal(signal.SIGINT, signal.default_int_handler)
    for name in values:
        if ctx.get_parameter_source(name) == ParameterSource.COMMANDLINE:
            flag = "--" + name.replace("_", "-")
            raise click.UsageError(
                f"{flag} must follow the command: put it after {ctx.invoked_subcommand}."
            )


@click.command()
def version() -> None:
    """Print the version of swarmd."""
    click.echo(f"swarmd {__version__}")


completion = completion_command("swarmd")


@click.command("help", hidden=True)
@click.pass_context
def show_help(ctx: click.Context) -> None:
    """Show the main help screen."""
    click.echo(ctx.find_root().get_help())

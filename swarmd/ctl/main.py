"""The root swarmctl command, with its help, version and completion subcommands."""

from typing import Final

import click

from swarmd import __version__
from swarmd.ctl import daily
from swarmd.ctl.command_line.click_extensions import AliasedGroup, LazyCommand
from swarmd.ctl.command_line.shell_completion import completion_command
from swarmd.ctl.settings import DEFAULT_SOCKET, read_settings

_PACKAGE: Final = "swarmd.ctl.commands"
_WORKLOADS: Final = "Workloads"
_MONITORING: Final = "Monitoring"
_RESOURCES: Final = "Resources"
_ADMIN: Final = "Cluster administration"
_OTHER: Final = "Other commands"
_COMMANDS: Final = {
    **daily.COMMANDS,
    "service": LazyCommand(f"{_PACKAGE}.service.group", "Manage services", _WORKLOADS),
    "stack": LazyCommand(
        f"{_PACKAGE}.stack.commands", "Manage stacks defined in Compose files", _WORKLOADS
    ),
    "deployment": LazyCommand(
        f"{_PACKAGE}.deployment", "Follow and cancel deployments", _WORKLOADS
    ),
    "cp": LazyCommand(f"{_PACKAGE}.cp", "Copy files and directories to or from a task", _WORKLOADS),
    "ps": LazyCommand(
        f"{_PACKAGE}.task", "List active tasks, or the tasks of services", _MONITORING
    ),
    "stats": LazyCommand(
        f"{_PACKAGE}.stats",
        "Show the CPU use, memory use, uptime and restarts of running tasks",
        _MONITORING,
    ),
    "alert": LazyCommand(f"{_PACKAGE}.alert", "List and test alerts", _MONITORING),
    "ui": LazyCommand(f"{_PACKAGE}.ui", "Open the cluster dashboard in a browser", _MONITORING),
    "task": LazyCommand(f"{_PACKAGE}.task", "Manage tasks", _MONITORING),
    "secret": LazyCommand(f"{_PACKAGE}.secret", "Manage secrets", _RESOURCES),
    "config": LazyCommand(f"{_PACKAGE}.secret", "Manage configs", _RESOURCES),
    "network": LazyCommand(f"{_PACKAGE}.network", "Manage networks", _RESOURCES),
    "domain": LazyCommand(f"{_PACKAGE}.domain", "List domains and their certificates", _RESOURCES),
    "volume": LazyCommand(f"{_PACKAGE}.volume", "Manage cluster volumes", _RESOURCES),
    "data": LazyCommand(f"{_PACKAGE}.data", "List, move and delete data directories", _RESOURCES),
    "upload": LazyCommand(
        f"{_PACKAGE}.upload", "List uploaded artifacts and their copies", _RESOURCES
    ),
    "node": LazyCommand(f"{_PACKAGE}.node.commands", "Manage nodes", _ADMIN),
    "plan": LazyCommand(
        f"{_PACKAGE}.plan",
        "Show what would happen if nodes were drained or lost, or services scaled",
        _ADMIN,
    ),
    "cluster": LazyCommand(
        f"{_PACKAGE}.cluster", "Manage cluster settings, join tokens and the unlock key", _ADMIN
    ),
    "ca": LazyCommand(f"{_PACKAGE}.ca", "Manage the root certificate authority", _ADMIN),
    "proxy": LazyCommand(f"{_PACKAGE}.proxy", "Manage the HTTPS proxy", _ADMIN),
    "role": LazyCommand(f"{_PACKAGE}.role", "Manage the roles of Unix users and groups", _ADMIN),
    "whoami": LazyCommand(f"{_PACKAGE}.role", "Show your user and roles on the manager", _ADMIN),
    "backup": LazyCommand(f"{_PACKAGE}.backup", "Back up the cluster to an encrypted file", _ADMIN),
    "context": LazyCommand(
        f"{_PACKAGE}.context", "Save remote clusters, and configure the Docker CLI", _ADMIN
    ),
    "completion": LazyCommand(__name__, "Print a shell completion script", _OTHER),
    "help": LazyCommand(__name__, "Show help for a command", _OTHER, "help_command"),
    "version": LazyCommand(__name__, "Show the swarmctl version", _OTHER),
}

_SERVICE_COMMANDS: Final = ("create", "inspect", "scale", "update")
_SUGGESTIONS: Final = {
    **{name: f"swarmctl service {name}" for name in _SERVICE_COMMANDS},
    "info": "swarmctl cluster inspect",
    "init": "swarmd start",
    "join": "swarmd join",
    "leave": "swarmd leave",
    "run": "swarmctl service create",
}


@click.group(
    "swarmctl",
    cls=AliasedGroup,
    lazy_commands=_COMMANDS,
    suggestions=_SUGGESTIONS,
    context_settings={"help_option_names": ["-h", "--help"]},
)
@click.option(
    "-s",
    "--socket",
    envvar="SWARM_SOCKET",
    show_envvar=True,
    default=DEFAULT_SOCKET,
    show_default="that of the node which swarmd selects",
    type=click.Path(readable=False),  # connecting gives a better error, which names the owner
    help="Path to the manager's control socket",
)
@click.option(
    "-H",
    "--host",
    metavar="URL",
    multiple=True,
    envvar="SWARM_HOST",
    show_envvar=True,
    help="Connect to a manager at ssh://[USER@]HOST[:PORT][/SOCKET]; repeat for failover",
)
@click.option(
    "--context",
    metavar="NAME",
    envvar="SWARM_CONTEXT",
    show_envvar=True,
    help="Connect to the managers of a saved context",
)
@click.option("-n", "--no-resolve", is_flag=True, help="Show IDs instead of names")
@click.version_option(__version__, message="swarmctl %(version)s")
@click.pass_context
def main(ctx: click.Context, /, **_: object) -> None:
    """Manage a swarmd cluster"""
    # These must also work if the selected context is invalid.
    if ctx.invoked_subcommand not in ("completion", "context", "help", "version"):
        ctx.obj = read_settings(ctx)


@click.command()
def version() -> None:
    """Show the swarmctl version"""
    click.echo(f"swarmctl {__version__}")


@click.command("help")
@click.argument("names", metavar="[COMMAND]...", nargs=-1)
@click.pass_context
def help_command(ctx: click.Context, names: tuple[str, ...]) -> None:
    """Show help for a command, as in `swarmctl help service create`"""
    current = ctx.find_root()
    command: click.Command = current.command
    for name in names:
        if not isinstance(command, click.Group):
            break
        _, subcommand, _ = command.resolve_command(current, [name])
        if subcommand is None:
            break
        current = click.Context(subcommand, info_name=subcommand.name, parent=current)
        command = subcommand
    click.echo(command.get_help(current))


completion = completion_command("swarmctl")

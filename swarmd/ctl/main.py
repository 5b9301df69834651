"""The swarmctl command: a click group, its nouns, help, version and shell completion."""

from typing import Final

import click
from click.shell_completion import get_completion_class

from swarmd import __version__
from swarmd.ctl.click_extensions import PROCESS_MANAGER_COMMANDS, AliasedGroup, LazyCommand
from swarmd.ctl.settings import DEFAULT_SOCKET, Settings

_SHELLS: Final = ("bash", "zsh", "fish")
_ZSH: Final = "(( $+functions[compdef] )) || { autoload -Uz compinit && compinit }\n"
_RUN: Final = "Run things"
_LOOK: Final = "See what happens"
_GIVE: Final = "What tasks use"
_CARE: Final = "Look after the cluster"
_THIS: Final = "This program"
_COMMANDS: Final = {
    "service": LazyCommand(
        "swarmd.ctl.commands.service.group", "Services: create, scale, update, roll back", _RUN
    ),
    "stack": LazyCommand(
        "swarmd.ctl.commands.stack.commands", "Stacks: compose files, deployed", _RUN
    ),
    "ps": LazyCommand(
        "swarmd.ctl.commands.task", "List the tasks that run, or those of services", _LOOK
    ),
    "logs": LazyCommand(
        "swarmd.ctl.commands.service.logs", "Show what the tasks of services print", _LOOK
    ),
    "explain": LazyCommand(
        "swarmd.ctl.commands.explain", "Explain why a task, service or node is so", _LOOK
    ),
    "ui": LazyCommand(
        "swarmd.ctl.commands.ui", "Open the live page of the cluster in a browser", _LOOK
    ),
    "task": LazyCommand("swarmd.ctl.commands.task", "Tasks: what runs where, and why not", _LOOK),
    "secret": LazyCommand(
        "swarmd.ctl.commands.secret", "Secrets: what only their tasks may read", _GIVE
    ),
    "config": LazyCommand("swarmd.ctl.commands.secret", "Configs: files for tasks", _GIVE),
    "network": LazyCommand("swarmd.ctl.commands.network", "Networks", _GIVE),
    "volume": LazyCommand("swarmd.ctl.commands.volume", "Cluster volumes", _GIVE),
    "node": LazyCommand(
        "swarmd.ctl.commands.node.commands", "Nodes: drain, label, promote, remove", _CARE
    ),
    "cluster": LazyCommand(
        "swarmd.ctl.commands.cluster", "The cluster: join tokens, settings, unlock key", _CARE
    ),
    "ca": LazyCommand("swarmd.ctl.commands.ca", "The root CA, and its change", _CARE),
    "backup": LazyCommand(
        "swarmd.ctl.commands.backup", "Write all of the cluster to one sealed file", _CARE
    ),
    "context": LazyCommand(
        "swarmd.ctl.commands.context", "Have docker's own command speak to it", _CARE
    ),
    "completion": LazyCommand("swarmd.ctl.main", "Print a shell's completion script", _THIS),
    "help": LazyCommand("swarmd.ctl.main", "Show the help of a command", _THIS, "help_command"),
    "version": LazyCommand("swarmd.ctl.main", "Print the version", _THIS),
}

_OF_SERVICES: Final = ("create", "inspect", "restart", "rm", "rollback", "scale", "update")
_ELSEWHERE: Final = {
    **{word: f"swarmctl service {word}" for word in _OF_SERVICES},
    **PROCESS_MANAGER_COMMANDS,
    "deploy": "swarmctl stack deploy",
    "info": "swarmctl cluster inspect",
    "init": "swarmd start",
    "join": "swarmd join",
    "leave": "swarmd leave",
    "run": "swarmctl service create",
    "status": "swarmd status",
}


@click.group(
    cls=AliasedGroup,
    late=_COMMANDS,
    elsewhere=_ELSEWHERE,
    context_settings={"help_option_names": ["-h", "--help"]},
)
@click.option(
    "-s",
    "--socket",
    envvar="SWARM_SOCKET",
    show_envvar=True,
    default=DEFAULT_SOCKET,
    show_default=True,
    type=click.Path(readable=False),  # the error for a closed path says whom it belongs to
    help="Unix socket of the manager's control API.",
)
@click.option("-n", "--no-resolve", is_flag=True, help="Do not try to map ids to names.")
@click.version_option(__version__, message="swarmctl %(version)s")
@click.pass_context
def main(ctx: click.Context, socket: str, no_resolve: bool) -> None:
    """Control a swarm cluster."""
    ctx.obj = Settings(socket=socket.removeprefix("unix:"), no_resolve=no_resolve)


@click.command()
def version() -> None:
    """Print the version of swarmctl"""
    click.echo(f"swarmctl {__version__}")


@click.command("help")
@click.argument("words", metavar="[COMMAND]...", nargs=-1)
@click.pass_context
def help_command(ctx: click.Context, words: tuple[str, ...]) -> None:
    """Show the help of a command: swarmctl help service create"""
    here = ctx.find_root()
    command: click.Command = here.command
    for word in words:
        if not isinstance(command, click.Group):
            break
        _, found, _ = command.resolve_command(here, [word])
        if found is None:
            break
        here = click.Context(found, info_name=found.name, parent=here)
        command = found
    click.echo(command.get_help(here))


@click.command()
@click.argument("shell", type=click.Choice(_SHELLS))
def completion(shell: str) -> None:
    """Print a shell's completion script

    For this shell: eval "$(swarmctl completion bash)"
    """
    kind = get_completion_class(shell)
    if kind is None:
        raise click.ClickException(f"no completion is known for {shell}")
    source = kind(main, {}, "swarmctl", "_SWARMCTL_COMPLETE").source()
    if shell == "zsh":
        first, _, rest = source.partition("\n")  # compinit reads the first line of a file
        source = f"{first}\n{_ZSH}{rest}"
    click.echo(source)

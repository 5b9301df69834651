"""The `swarmctl context` commands, which select a cluster for swarmctl and the Docker CLI."""

import re
import shlex
import shutil
import subprocess
from pathlib import Path
from typing import Final

import click

from swarmd.config import ENGINE_API_SOCKET
from swarmd.ctl.client.connection import with_settings
from swarmd.ctl.command_line.click_extensions import AliasedGroup
from swarmd.ctl.command_line.warning import warn
from swarmd.ctl.output.formats import list_format_option, show_list
from swarmd.ctl.remote import contexts
from swarmd.ctl.remote.dial_stdio import ENGINE
from swarmd.ctl.remote.hosts import parse_hosts
from swarmd.ctl.remote.relay import Relay
from swarmd.ctl.settings import Settings, find_selector, read_settings
from swarmd.errors import InvalidArgumentError
from swarmd.rpc.local_socket import choose_socket
from swarmd.state import selection

_COLUMNS: Final = {"Name": "NAME", "Current": "CURRENT", "Hosts": "HOSTS"}


def engine_api_socket(settings: Settings) -> str:
    """Return this user's local Engine API socket, or raise ClickException if it is missing."""
    socket = Path(settings.socket).absolute().with_name(ENGINE_API_SOCKET)
    if not socket.is_socket():
        raise click.ClickException(
            f"socket {socket} not found: the node is not running, or uses a different path"
            " (--listen-engine-api)"
        )
    return choose_socket(str(socket))


@click.group(cls=AliasedGroup, invoke_without_command=True)
@click.option(
    "--create", "name", metavar="NAME", help="Create a Docker context with this name instead"
)
@with_settings
def context(_: Settings, name: str | None) -> int:
    """Save remote clusters, and configure the Docker CLI

    Without a command, prints a shell command that sets DOCKER_HOST to the cluster's Engine API:

    \b
      eval "$(swarmctl context)"; docker service ls
    """
    ctx = click.get_current_context()
    if ctx.invoked_subcommand:
        if name is not None:
            raise click.UsageError("--create configures the Docker CLI: use it without a command")
        return 0
    host = _find_docker_host(read_settings(ctx))
    if name is None:
        click.echo(f"export DOCKER_HOST={shlex.quote(host)}")
        return 0
    docker = shutil.which("docker")
    if docker is None:
        raise click.ClickException("the Docker CLI is not installed")
    result = subprocess.run(  # noqa: S603 - fixed command, no shell
        [docker, "context", "create", name, "--docker", f"host={host}"], check=False
    )
    if not result.returncode:
        click.echo(f"docker --context {name} service ls", err=True)
    return result.returncode


def _find_docker_host(settings: Settings) -> str:
    if not settings.hosts:
        return f"unix://{engine_api_socket(settings)}"
    with Relay(settings.hosts, ENGINE) as relay:
        host, socket = relay.ready.result()
    return str(host._replace(socket=socket))


@context.command(
    examples="swarmctl context create prod --host ssh://ci@node1 --host ssh://ci@node2"
)
@click.argument("name")
@click.option(
    "-H",
    "--host",
    "urls",
    metavar="URL",
    multiple=True,
    required=True,
    help="A manager, as ssh://[USER@]HOST[:PORT][/SOCKET]; repeat for failover",
)
@with_settings
def create(_: Settings, name: str, urls: tuple[str, ...]) -> None:
    """Save the managers of a cluster under a name"""
    if name == contexts.DEFAULT or not re.fullmatch(r"\w[\w.-]*", name):
        raise InvalidArgumentError(
            f"invalid context name {name!r}: use letters, digits, '_', '.' and '-', and a name"
            f" other than {contexts.DEFAULT!r}"
        )
    hosts = parse_hosts(urls)
    with contexts.edit() as saved:
        if name in saved.hosts:
            raise InvalidArgumentError(
                f"context {name!r} already exists: remove it with `swarmctl context rm {name}`"
            )
        saved.hosts[name] = hosts
    click.echo(name)


@context.command()
@click.option("-q", "--quiet", is_flag=True, help="Only show names")
@list_format_option
@with_settings
def ls(_: Settings, quiet: bool, output_format: str) -> None:
    """List contexts"""
    saved, root = contexts.load(), click.get_current_context().find_root()
    current = {"": saved.current, "context": root.params["context"]}.get(find_selector(root))
    addresses = {name: ",".join(map(str, hosts)) for name, hosts in sorted(saved.hosts.items())}
    rows = [
        {"ID": name, "Name": name, "Current": "*" if name == current else "", "Hosts": hosts}
        for name, hosts in {
            contexts.DEFAULT: f"unix://{selection.select().socket}",
            **addresses,
        }.items()
    ]
    show_list(output_format, _COLUMNS, rows, quiet=quiet)


@context.command(examples="swarmctl context use prod\nswarmctl context use default")
@click.argument("name")
@with_settings
def use(_: Settings, name: str) -> None:
    """Select the context for later commands

    The context named "default" uses the local control socket.
    """
    selector = find_selector(click.get_current_context().find_root())
    with contexts.edit() as saved:
        saved.get(name)
        saved.current = name
    click.echo(name)
    if selector:
        override = f"--{selector} or SWARM_{selector.upper()}"
        warn(f"{override} is set, and overrides the current context")


@context.command()
@click.argument("names", metavar="NAME...", nargs=-1, required=True)
@with_settings
def remove(_: Settings, names: tuple[str, ...]) -> None:
    """Remove contexts

    If the current context is removed, "default" becomes current.
    """
    with contexts.edit() as saved:
        for name in dict.fromkeys(names):
            if not saved.get(name):
                raise InvalidArgumentError(f"context {name!r} is built in and cannot be removed")
            del saved.hosts[name]
        if saved.current in names:
            saved.current = contexts.DEFAULT
    click.echo("\n".join(names))

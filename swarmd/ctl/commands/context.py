"""The `swarmctl context` command, which points the Docker CLI at this cluster."""

import shlex
import shutil
import subprocess
from pathlib import Path

import click

from swarmd.config import ENGINE_API_SOCKET
from swarmd.ctl.click_extensions import SwarmCommand
from swarmd.ctl.settings import Settings


def engine_api_socket(settings: Settings | None) -> Path:
    """Return the path of the node's Engine API socket, or raise ClickException if it is missing."""
    socket = Path((settings or Settings()).socket).absolute().with_name(ENGINE_API_SOCKET)
    if not socket.is_socket():
        raise click.ClickException(
            f"socket {socket} not found: the node is not running, or uses a different path"
            " (--listen-engine-api)"
        )
    return socket


@click.command(cls=SwarmCommand, examples='eval "$(swarmctl context)"; docker service ls')
@click.option(
    "--create", "name", metavar="NAME", help="Create a Docker context with this name instead"
)
@click.pass_obj
def context(settings: Settings | None, name: str | None) -> None:
    """Configure the Docker CLI to use this cluster

    Prints a shell command that sets DOCKER_HOST to the node's Engine API socket.
    """
    socket = engine_api_socket(settings)
    if name is None:
        click.echo(f"export DOCKER_HOST={shlex.quote(f'unix://{socket}')}")
        return
    docker = shutil.which("docker")
    if docker is None:
        raise click.ClickException("the Docker CLI is not installed")
    result = subprocess.run(  # noqa: S603 - fixed command, no shell
        [docker, "context", "create", name, "--docker", f"host=unix://{socket}"], check=False
    )
    if result.returncode:
        raise SystemExit(result.returncode)
    click.echo(f"docker --context {name} service ls", err=True)

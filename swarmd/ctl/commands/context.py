"""swarmctl context: how Docker's own command reaches this cluster."""

import shlex
import shutil
import subprocess
from pathlib import Path

import click

from swarmd.config import ENGINE_API_SOCKET
from swarmd.ctl.click_extensions import SwarmCommand
from swarmd.ctl.settings import Settings


def engine_api_socket(settings: Settings | None) -> Path:
    """The socket of the node's Engine API; raises click.ClickException where it is not there."""
    socket = Path((settings or Settings()).socket).absolute().with_name(ENGINE_API_SOCKET)
    if not socket.is_socket():
        raise click.ClickException(
            f"there is no {socket}: the node does not run, or has another place for it"
            " (--listen-engine-api)"
        )
    return socket


@click.command(cls=SwarmCommand, examples='eval "$(swarmctl context)"; docker service ls')
@click.option("--create", "name", metavar="NAME", help="Make it a context of docker's")
@click.pass_obj
def context(settings: Settings | None, name: str | None) -> None:
    """Print what has docker's command speak to this cluster"""
    socket = engine_api_socket(settings)
    if name is None:
        click.echo(f"export DOCKER_HOST={shlex.quote(f'unix://{socket}')}")
        return
    docker = shutil.which("docker")
    if docker is None:
        raise click.ClickException("docker's command is not installed here")
    made = subprocess.run(  # noqa: S603  its arguments are ours
        [docker, "context", "create", name, "--docker", f"host=unix://{socket}"], check=False
    )
    if made.returncode:
        raise SystemExit(made.returncode)
    click.echo(f"docker --context {name} service ls", err=True)

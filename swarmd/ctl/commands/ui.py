"""The `swarmctl ui` command, which creates login links for the dashboard."""

import contextlib
import json
import os
import socket
import webbrowser
from http import HTTPStatus
from typing import Any
from urllib.parse import urlsplit

import click

from swarmd.ctl.click_extensions import SwarmCommand
from swarmd.ctl.commands.context import engine_api_socket
from swarmd.ctl.settings import Settings
from swarmd.rpc.unix_http import UnixConnection


@click.command(cls=SwarmCommand, examples="swarmctl ui --read-only")
@click.option("--read-only", is_flag=True, help="Create a link with read-only access")
@click.option(
    "--print", "only_print", is_flag=True, help="Print the link instead of opening a browser"
)
@click.option("--end", is_flag=True, help="Revoke all dashboard links and sessions")
@click.pass_obj
def ui(settings: Settings | None, read_only: bool, only_print: bool, end: bool) -> None:
    """Open the cluster dashboard in a browser"""
    if end:
        _request(settings, "DELETE")
        return
    link = str(_request(settings, "POST", {"ReadOnly": read_only})["Link"])
    has_display = os.environ.get("DISPLAY") or os.environ.get("WAYLAND_DISPLAY")
    if has_display and not only_print and webbrowser.open(link):
        return
    click.echo(link)
    if os.environ.get("SSH_CONNECTION"):
        port = urlsplit(link).port
        tunnel = f"ssh -L {port}:127.0.0.1:{port} {socket.gethostname()}"
        click.echo(f"First, run this on your local machine: {tunnel}", err=True)
    click.echo("The link works once and expires in five minutes.", err=True)


def _request(settings: Settings | None, method: str, body: Any = None) -> Any:
    with contextlib.closing(UnixConnection(str(engine_api_socket(settings)))) as connection:
        headers = {"Content-Type": "application/json"} if body is not None else {}
        data = json.dumps(body) if body is not None else None
        try:
            connection.request(method, "/swarmd/pages", data, headers)
            response = connection.getresponse()
            result = json.loads(response.read() or b"null")
        except OSError as error:
            raise click.ClickException(f"cannot connect to the node: {error}") from error
        if response.status >= HTTPStatus.BAD_REQUEST:
            raise click.ClickException(str((result or {}).get("message", response.status)))
        return result

"""swarmctl ui: a link to the live page of the cluster."""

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
@click.option("--read-only", is_flag=True, help="A link for looking only")
@click.option("--print", "only_print", is_flag=True, help="Print the link, and open no browser")
@click.option("--end", is_flag=True, help="End all links, and those who came by them")
@click.pass_obj
def ui(settings: Settings | None, read_only: bool, only_print: bool, end: bool) -> None:
    """Open the live page of the cluster in a browser"""
    if end:
        _ask(settings, "DELETE")
        return
    link = str(_ask(settings, "POST", {"ReadOnly": read_only})["Link"])
    has_display = os.environ.get("DISPLAY") or os.environ.get("WAYLAND_DISPLAY")
    if has_display and not only_print and webbrowser.open(link):
        return
    click.echo(link)
    if os.environ.get("SSH_CONNECTION"):
        port = urlsplit(link).port
        way = f"ssh -L {port}:127.0.0.1:{port} {socket.gethostname()}"
        click.echo(f"from your own machine, first:  {way}", err=True)
    click.echo("it works once, within five minutes", err=True)


def _ask(settings: Settings | None, method: str, body: Any = None) -> Any:
    with contextlib.closing(UnixConnection(str(engine_api_socket(settings)))) as connection:
        headers = {"Content-Type": "application/json"} if body is not None else {}
        data = json.dumps(body) if body is not None else None
        try:
            connection.request(method, "/swarmd/pages", data, headers)
            answer = connection.getresponse()
            found = json.loads(answer.read() or b"null")
        except OSError as error:
            raise click.ClickException(f"the node does not answer: {error}") from error
        if answer.status >= HTTPStatus.BAD_REQUEST:
            raise click.ClickException(str((found or {}).get("message", answer.status)))
        return found

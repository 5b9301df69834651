"""The `swarmctl ui` command, which creates login links for the dashboard."""

import contextlib
import json
import os
import socket
import sys
import threading
import webbrowser
from http import HTTPStatus
from typing import Any
from urllib.parse import urlsplit

import click

from swarmd.ctl.click_extensions import SwarmCommand
from swarmd.ctl.client.connection import with_settings
from swarmd.ctl.commands.context import engine_api_socket
from swarmd.ctl.remote import dashboard
from swarmd.ctl.remote.dial_stdio import ENGINE
from swarmd.ctl.remote.relay import Relay
from swarmd.ctl.settings import Settings
from swarmd.rpc.unix_http import UnixConnection


@click.command(cls=SwarmCommand, examples="swarmctl ui --read-only")
@click.option("--read-only", is_flag=True, help="Create a link with read-only access")
@click.option(
    "--print", "only_print", is_flag=True, help="Print the link instead of opening a browser"
)
@click.option("--end", is_flag=True, help="Revoke all dashboard links and sessions")
@with_settings
def ui(settings: Settings, read_only: bool, only_print: bool, end: bool) -> None:
    """Open the cluster dashboard in a browser

    With a remote manager, the command forwards a local port until you press Ctrl+C.
    """
    method, body = ("DELETE", None) if end else ("POST", {"ReadOnly": read_only})
    if not settings.hosts:
        result = _request(engine_api_socket(settings), method, body)
        if not end:
            _show(result["Link"], only_print=only_print)
        return
    with Relay(settings.hosts, ENGINE) as relay:
        host, _ = relay.ready.result()
        result = _request(relay.path, method, body)
    if end:
        return
    with dashboard.forward(host, result["Link"]) as link:
        _show(link, only_print=only_print)
        click.echo(f"Forwarding the dashboard of {host}. Press Ctrl+C to stop.", err=True)
        threading.Event().wait()


def _show(link: str, *, only_print: bool) -> None:
    has_display = os.environ.get("DISPLAY") or os.environ.get("WAYLAND_DISPLAY")
    if (has_display or sys.platform == "darwin") and not only_print and webbrowser.open(link):
        return
    click.echo(link)
    if os.environ.get("SSH_CONNECTION"):
        port = urlsplit(link).port
        tunnel = f"ssh -L {port}:127.0.0.1:{port} {socket.gethostname()}"
        click.echo(f"First, run this on your local machine: {tunnel}", err=True)
    click.echo("The link works once and expires in five minutes.", err=True)


def _request(path: str, method: str, body: Any) -> Any:
    with contextlib.closing(UnixConnection(path)) as connection:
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

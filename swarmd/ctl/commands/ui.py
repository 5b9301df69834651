"""The `swarmctl ui` command, which creates login links for the dashboard."""

import contextlib
import json
import os
import signal
import socket
import sys
import threading
import webbrowser
from http import HTTPStatus
from typing import Any, Final
from urllib.parse import urlsplit

import click

from swarmd.ctl.client.connection import with_settings
from swarmd.ctl.command_line.click_extensions import SwarmCommand
from swarmd.ctl.commands.context import engine_api_socket
from swarmd.ctl.output.table import printable_text
from swarmd.ctl.remote import dashboard
from swarmd.ctl.remote.dial_stdio import ENGINE
from swarmd.ctl.remote.hosts import Host
from swarmd.ctl.remote.relay import Relay
from swarmd.ctl.settings import Settings
from swarmd.errors import UnavailableError
from swarmd.rpc.unix_http import UnixConnection

_PAGES: Final = "/swarmd/pages"
_REVOKE_SECONDS: Final = 5.0


@click.command(cls=SwarmCommand, examples="swarmctl ui --read-only")
@click.option("--read-only", is_flag=True, help="Create a link with read-only access")
@click.option(
    "--print", "only_print", is_flag=True, help="Print the link instead of opening a browser"
)
@click.option("--end", is_flag=True, help="Revoke all dashboard links and sessions")
@with_settings
def ui(settings: Settings, read_only: bool, only_print: bool, end: bool) -> int:
    """Open the cluster dashboard in a browser

    With a remote manager, the command forwards a local port until you press Ctrl+C.
    """
    if end:
        return _revoke(settings)
    host, result = _call(settings, "POST", {"ReadOnly": read_only})
    if host is None:
        _show(result["Link"], only_print=only_print)
        return 0
    for number in (signal.SIGHUP, signal.SIGTERM):  # These must also end the session.
        if signal.getsignal(number) is signal.SIG_DFL:
            signal.signal(number, signal.default_int_handler)
    with dashboard.forward(host, result["Link"]) as link:
        try:
            _show(link, only_print=only_print)
            click.echo(f"Forwarding the dashboard of {host}. Press Ctrl+C to stop.", err=True)
            threading.Event().wait()
        finally:
            _revoke_link(host, link)
    return 0


def _revoke_link(host: Host, link: str) -> None:
    """End the session before the local port closes, because its page still sends the token."""
    key = link.rpartition("=")[2]
    with (
        contextlib.suppress(UnavailableError, click.ClickException),
        Relay([host], ENGINE, _REVOKE_SECONDS) as relay,
    ):
        relay.ready.result()
        _request(relay.path, "DELETE", None, f"{_PAGES}/{key}")


def _revoke(settings: Settings) -> int:
    """Revoke the links of every listed manager, because each has its own dashboard."""
    status = 0
    for target in [settings._replace(hosts=(host,)) for host in settings.hosts] or [settings]:
        try:
            _call(target, "DELETE")
        except UnavailableError as error:
            click.echo(printable_text(f"Error: {error}"), err=True)
            status = 1
    return status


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


def _call(settings: Settings, method: str, body: Any = None) -> tuple[Host | None, Any]:
    """Return the remote manager that responded, if any, and its response."""
    if not settings.hosts:
        return None, _request(engine_api_socket(settings), method, body)
    with Relay(settings.hosts, ENGINE) as relay:
        return relay.ready.result()[0], _request(relay.path, method, body)


def _request(path: str, method: str, body: Any, resource: str = _PAGES) -> Any:
    with contextlib.closing(UnixConnection(path)) as connection:
        headers = {"Content-Type": "application/json"} if body is not None else {}
        data = json.dumps(body) if body is not None else None
        try:
            connection.request(method, resource, data, headers)
            response = connection.getresponse()
            result = json.loads(response.read() or b"null")
        except OSError as error:
            raise click.ClickException(f"cannot connect to the node: {error}") from error
        if response.status >= HTTPStatus.BAD_REQUEST:
            raise click.ClickException(str((result or {}).get("message", response.status)))
        return result

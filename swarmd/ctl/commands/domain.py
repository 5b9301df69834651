"""The `swarmctl domain` commands."""

import time
from datetime import UTC, datetime
from typing import Any, Final

import click

from swarmd.api.display.domains import awaits_retry, display_issuer
from swarmd.api.protos.proxy_pb2 import DomainStatus
from swarmd.ctl.click_extensions import AliasedGroup
from swarmd.ctl.client.connection import Control, with_control
from swarmd.ctl.client.domains import list_domains
from swarmd.ctl.output.formats import list_format_option, show_list
from swarmd.ctl.output.render import format_duration
from swarmd.ctl.output.table import printable_text

_COLUMNS: Final = {
    "Domain": "DOMAIN",
    "Service": "SERVICE",
    "Redirect": "REDIRECT",
    "Issuer": "ISSUER",
    "Expires": "EXPIRES",
    "NextAttempt": "NEXT ATTEMPT",
    "Error": "ERROR",
}


@click.group(cls=AliasedGroup)
def domain() -> None:
    """List domains and their certificates"""


@domain.command(examples="swarmctl domain ls --format '{{.Domain}} {{.Expires}}'")
@list_format_option
@with_control
async def ls(control: Control, output_format: str) -> None:
    """List each domain with its service, the expiry of its certificate and its last error"""
    response = await list_domains(control)
    show_list(
        output_format,
        _COLUMNS,
        [_fields(status, list(response.problems)) for status in response.domains],
        objects=response.domains,
        default_columns=("Domain", "Service", "Issuer", "Expires", "Error"),
    )
    for problem in () if response.domains else response.problems:
        click.echo(f"Warning: {printable_text(problem)}", err=True)


def _fields(status: DomainStatus, problems: list[str]) -> dict[str, Any]:
    errors, now = [*problems, *status.errors], time.time()
    if awaits_retry(status, now):
        errors.append(f"next attempt in {format_duration(status.next_attempt_at - now)}")
    return {
        "Domain": status.name + status.path,
        "Service": status.service_name,
        "Redirect": status.redirect,
        "Issuer": display_issuer(status),
        "Expires": _format_time(status.expires_at),
        "NextAttempt": _format_time(status.next_attempt_at),
        "Error": "; ".join(errors),
    }


def _format_time(seconds: float) -> str:
    return f"{datetime.fromtimestamp(seconds, UTC):%Y-%m-%dT%H:%M:%SZ}" if seconds else ""

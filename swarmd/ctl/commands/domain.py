"""The `swarmctl domain` commands."""

import time
from datetime import UTC, datetime
from typing import Any, Final

import click

from swarmd.api.protos.proxy_pb2 import DomainStatus, RenewDomainRequest
from swarmd.ctl.client.connection import Control, with_control
from swarmd.ctl.client.domains import list_domains, wait_for_domains
from swarmd.ctl.command_line.click_extensions import AliasedGroup
from swarmd.ctl.command_line.warning import warn
from swarmd.ctl.output.formats import list_format_option, show_list
from swarmd.ctl.output.render import echo_wrapped, format_duration, warn_wrapped
from swarmd.ctl.output.table import printable_text
from swarmd.errors import NotFoundError
from swarmd.rules.display.domains import awaits_retry, display_issuer
from swarmd.rules.networking import domain_names

_RENEW_SECONDS: Final = 60.0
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
    """List domains and renew their certificates"""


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
        warn(printable_text(problem))


@domain.command(examples="swarmctl domain renew shop.example.com")
@click.argument("name")
@with_control
async def renew(control: Control, name: str) -> int:
    """Request a new key and certificate now

    Use it to retry after a failure, or to replace a key. The old certificate is served until the
    new one arrives, and is not revoked. The CA's rate limits apply.
    """
    try:
        name = domain_names.parse_name(name)
    except ValueError as error:
        raise click.BadParameter(str(error), param_hint="NAME") from error
    await control.proxy.RenewDomain(RenewDomainRequest(name=name))
    rows, problems = await wait_for_domains(control, lambda row: row.name == name, _RENEW_SECONDS)
    if not rows:
        raise NotFoundError("domain", name)
    status = rows[0]
    if status.pending or status.failures:
        outcome = "is still in progress" if status.pending else "failed, and will be retried"
        click.echo(f"Error: the renewal of {name} {outcome}", err=True)
        echo_wrapped(
            _fields(status, problems)["Error"] or "see `swarmctl domain ls`", "  ", err=True
        )
        return 1
    for problem in (*problems, *status.errors):
        warn_wrapped(problem)
    expiry = time.strftime("%Y-%m-%d %H:%M", time.localtime(status.expires_at))
    click.echo(f"Renewed {name} with a new key, valid until {expiry}")
    return 0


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

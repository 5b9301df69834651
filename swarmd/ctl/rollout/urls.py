"""End a deployment with the URL of each domain, or with what it lacks."""

import contextlib
import time
from collections.abc import Iterable
from typing import Final

import click
from grpc import aio

from swarmd import api
from swarmd.api.protos.proxy_pb2 import DomainStatus
from swarmd.ctl.client.connection import Control
from swarmd.ctl.client.domains import wait_for_domains
from swarmd.ctl.command_line.warning import warn
from swarmd.ctl.output.render import echo_wrapped
from swarmd.ctl.output.table import printable
from swarmd.errors import SwarmError
from swarmd.rules.lifecycle import stopping
from swarmd.rules.settings import options

_WAIT_SECONDS: Final = 20.0


async def show_urls(
    control: Control,
    specs: Iterable[api.ServiceSpec],
    timeout_seconds: float | None,
    *,
    quiet: bool,
) -> None:
    """Wait briefly for the certificates. Change neither standard output nor the exit status."""
    names = {
        spec.annotations.name
        for spec in specs
        if options.of_service(spec).domains and not stopping.is_stopped(spec)
    }
    if not names:
        return
    with contextlib.suppress(aio.AioRpcError, SwarmError):
        seconds = min(_WAIT_SECONDS, timeout_seconds or _WAIT_SECONDS)
        rows, problems = await wait_for_domains(
            control, lambda status: status.service_name in names, seconds
        )
        for status in rows:
            _show(status, problems, quiet=quiet)


def _show(status: DomainStatus, problems: list[str], *, quiet: bool) -> None:
    url, causes = f"https://{status.name}{status.path}", [*problems, *status.errors]
    is_valid = status.expires_at > time.time()
    if is_valid and not (causes or status.pending):
        if not quiet:
            target = f", which redirects to {status.redirect}" if status.redirect else ""
            click.echo(printable(f"Serving {url}{target}"), err=True)
        return
    state = "has a problem" if causes else "is not ready on every node yet"
    verdict = f"{url} {state if is_valid else 'has no valid certificate yet'}"
    warn(printable(verdict))
    for cause in causes or ["still in progress: see `swarmctl domain ls`"]:
        echo_wrapped(cause, "  ", err=True)
    if status.failures and status.errors:
        click.echo("  The leader keeps trying. To retry now:", err=True)
        click.echo(printable(f"    swarmctl domain renew {status.name}"), err=True)

"""Read the state of domains, and warn about those of a deployment that will not be served."""

import asyncio
import time
from collections.abc import Callable
from typing import Final

from swarmd import api
from swarmd.api.protos.proxy_pb2 import DomainStatus, ListDomainsRequest, ListDomainsResponse
from swarmd.ctl.client.connection import Control
from swarmd.rules.settings import options

_POLL_SECONDS: Final = 0.2


async def list_domains(control: Control) -> ListDomainsResponse:
    response: ListDomainsResponse = await control.proxy.ListDomains(ListDomainsRequest())
    return response


async def wait_for_domains(
    control: Control, select: Callable[[DomainStatus], bool], seconds: float
) -> tuple[list[DomainStatus], list[str]]:
    """Return the selected rows and the proxy's problems, once none is pending or the time is up."""
    deadline = time.monotonic() + seconds
    while True:
        response = await list_domains(control)
        rows = list(filter(select, response.domains))
        if not any(row.pending for row in rows) or time.monotonic() >= deadline:
            return rows, list(response.problems)
        await asyncio.sleep(_POLL_SECONDS)


async def check_domains(control: Control, *specs: api.ServiceSpec) -> list[str]:
    """Return a warning for each known reason why a domain of these services would not work."""
    if not (names := {name for spec in specs for name in options.of_service(spec).domains}):
        return []
    response = await list_domains(control)
    return [f"domains: {problem}" for problem in response.problems] + [
        f"domain {status.name}: {error}"
        for status in response.domains
        if status.name in names
        for error in status.errors
    ]

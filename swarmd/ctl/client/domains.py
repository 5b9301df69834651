"""Read the state of domains, and warn about those of a deployment that will not be served."""

from typing import Final

from swarmd import api
from swarmd.api.protos.proxy_pb2 import ListDomainsRequest, ListDomainsResponse
from swarmd.api.settings import options
from swarmd.ctl.client.connection import Control
from swarmd.ctl.client.older_releases import call_or_explain

UNSUPPORTED: Final = "the manager has no HTTPS proxy: upgrade all managers to 0.5.0"


async def list_domains(control: Control) -> ListDomainsResponse:
    call = control.proxy.ListDomains(ListDomainsRequest())
    response: ListDomainsResponse = await call_or_explain(call, UNSUPPORTED)
    return response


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

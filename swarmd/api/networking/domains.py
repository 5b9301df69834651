"""The domains of a service, and the port on the routing mesh through which the proxy reaches it."""

from typing import Final

from swarmd import api
from swarmd.api.networking import listening
from swarmd.api.settings.option_types import DomainCA
from swarmd.api.settings.options import ServiceOptions

_PRIVATE_SUFFIXES: Final = (".localhost", ".local", ".internal", ".lan", ".home.arpa")


def published_port(service: api.Service) -> int:
    """Return the port on 127.0.0.1 that leads to the service, or 0 if none is allocated yet."""
    ports = filter(listening.is_domain_port, service.endpoint.ports)
    return next((port.published_port for port in ports), 0)


def uses_local_ca(values: ServiceOptions, name: str) -> bool:
    """Return whether the local CA, and not ACME, is the issuer for one of the service's names."""
    if values.domain_ca is DomainCA.AUTO:
        return "." not in name or f".{name}".endswith(_PRIVATE_SUFFIXES)
    return values.domain_ca is DomainCA.LOCAL

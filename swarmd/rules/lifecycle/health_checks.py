"""The built-in HTTP and TCP health checks of a service."""

import contextlib
from collections.abc import Iterable
from itertools import filterfalse
from typing import Final, NamedTuple

from swarmd import api
from swarmd.api import images
from swarmd.errors import InvalidArgumentError
from swarmd.rules import supervisor_programs, templates
from swarmd.rules.networking import domain_names, listening
from swarmd.rules.networking.sockets import Address, TcpAddress
from swarmd.rules.settings import options
from swarmd.rules.settings.options import OPTIONS, ServiceOptions

PACKET_MARK: Final = 0x5F000001
"""The firewall mark of a check's connection, which no rule may redirect or masquerade."""


class Request(NamedTuple):
    """What a built-in check sends. A TCP check has no path."""

    port: int
    """0 stands for the port that the node allocated for the task."""
    path: str = ""
    host: str = ""
    socket: Address | None = None
    """The socket to connect to, if the node holds it for the service."""
    is_forwarded: bool = False
    """Whether to appear as an HTTPS request that the proxy has forwarded."""


def has_built_in(values: ServiceOptions) -> bool:
    return values.health_http is not None or values.health_tcp is not None


def has_check(task: api.Task) -> bool:
    """Return whether the spec has a health check of any kind. An image may have its own."""
    test = task.spec.container.healthcheck.test
    return test[0] != "NONE" if test else has_built_in(options.of_task(task))


def request_of(task: api.Task) -> Request | None:
    """Return the task's built-in check, if it has one."""
    values, container = options.of_task(task), task.spec.container
    if container.healthcheck.test or not has_built_in(values):
        return None
    request = _request(values, container, task.endpoint.ports)
    if request and (template := container.labels.get(supervisor_programs.HEALTH_PORT)):
        with contextlib.suppress(ValueError, templates.TemplateError):  # the check then fails
            text = templates.expand(template, templates.context(task, api.Node()))
            return request._replace(port=OPTIONS["health_tcp"].type.parse(text.strip()))
    return request


def check_spec(spec: api.ServiceSpec) -> None:
    """Raise InvalidArgumentError if a built-in check has no port, or is not the only check."""
    values, container = options.of_service(spec), spec.task.container
    if not has_built_in(values):
        return
    option = options.OPTIONS["health_http" if values.health_http else "health_tcp"]
    if values.health_http and values.health_tcp is not None:
        raise InvalidArgumentError(f"{option.label} conflicts with swarmd.health-tcp: remove one")
    if container.healthcheck.test[:1] not in ([], ["NONE"]):
        raise InvalidArgumentError(f"{option.label} conflicts with a health command: remove one")
    if _request(values, container, spec.endpoint.ports) is None:
        raise InvalidArgumentError(
            f"{option.label} needs a port, such as {option.example}, unless the service uses"
            " --auto-port or --socket, or publishes exactly one TCP port"
        )


def _request(
    values: ServiceOptions, container: api.ContainerSpec, published: Iterable[api.PortConfig]
) -> Request | None:
    port, path = values.health_http or (values.health_tcp or 0, "")
    names = (domain_names.split(entry)[0] for entry, target in values.domains.items() if not target)
    host = values.health_host or next(filterfalse(domain_names.is_wildcard, names), "")
    request = Request(port, path, host, is_forwarded=bool(values.domains))
    if supervisor_programs.HEALTH_PORT in container.labels:
        return request
    tcp = [item for item in published if item.protocol == api.PortConfig.TCP]
    targets = {item.target_port for item in tcp}
    for address in values.socket if images.is_host(container.image) else ():
        own_port = address.port if isinstance(address, TcpAddress) else 0
        if port in (0, own_port):
            return request._replace(port=own_port, socket=address)
    if values.auto_port and images.is_host(container.image):
        # The allocated port takes the place of the published ports' target.
        return request._replace(port=0 if port in targets else port)
    if len(targets) > 1:
        targets = {item.target_port for item in tcp if listening.is_domain_port(item)}
    return request._replace(port=port or targets.pop()) if port or targets else None

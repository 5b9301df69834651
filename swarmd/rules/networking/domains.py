"""The domains of a service, and the port on the routing mesh through which the proxy reaches it."""

from typing import Final

from swarmd import api
from swarmd.api import images, services
from swarmd.errors import InvalidArgumentError
from swarmd.rules import defaults, labels
from swarmd.rules.networking import domain_names, listening, proxy_settings
from swarmd.rules.networking.sockets import TcpAddress
from swarmd.rules.settings import options
from swarmd.rules.settings.option_types import DomainCA
from swarmd.rules.settings.options import ServiceOptions

_DEFAULT_PORT: Final = 80
_REQUEST_SECONDS: Final = 30.0
_PRIVATE_SUFFIXES: Final = (".localhost", ".local", ".internal", ".lan", ".home.arpa")


def published_port(service: api.Service | api.Task) -> int:
    """Return the port on 127.0.0.1 that forwards to the service, or 0 if none is allocated yet."""
    ports = filter(listening.is_domain_port, service.endpoint.ports)
    return next((port.published_port for port in ports), 0)


def request_seconds(task: api.Task) -> float:
    """Return how long a task's stop signal may wait for the proxy and other TCP clients.

    Without a published port, only a web server waits: the connections of a database stay open.
    """
    is_published = any(port.protocol == api.PortConfig.TCP for port in task.endpoint.ports)
    if not (is_published or (task.networks and options.of_task(task).health_http)):
        return 0.0
    return max(_REQUEST_SECONDS, defaults.stop_grace(task.spec))


def stop_seconds(task: api.Task) -> float:
    """Return the time that a task has to finish its requests and then to exit."""
    return request_seconds(task) + defaults.stop_grace(task.spec)


def uses_local_ca(values: ServiceOptions, name: str) -> bool:
    """Return whether the local CA, and not ACME, is the issuer for one of the service's names."""
    if values.domain_ca is DomainCA.AUTO:
        return "." not in name or f".{name}".endswith(_PRIVATE_SUFFIXES)
    return values.domain_ca is DomainCA.LOCAL


def own_ports(spec: api.ServiceSpec) -> list[api.PortConfig]:
    """Return the ports that the user publishes."""
    return [port for port in spec.endpoint.ports if not listening.is_domain_port(port)]


def named_port(spec: api.ServiceSpec) -> int | None:
    """Return the program's HTTP port, if an option or the only published TCP port names it."""
    targets = {port.target_port for port in own_ports(spec) if port.protocol == api.PortConfig.TCP}
    return options.of_service(spec).domain_port or (targets.pop() if len(targets) == 1 else None)


def target_port(spec: api.ServiceSpec) -> int:
    """Return the port on which the program serves its domains, or 0 if it has none."""
    return (named_port(spec) or _DEFAULT_PORT) if options.of_service(spec).domains else 0


def mark(spec: api.ServiceSpec) -> None:
    """Give a service with domains its dynamic port, in place of any other port with that name."""
    ports = own_ports(spec)
    if target := target_port(spec):
        ports.append(api.PortConfig(name=listening.DOMAIN_PORT_NAME, target_port=target))
    _set_ports(spec, ports)


def unmark(spec: api.ServiceSpec) -> None:
    """Remove the port that `mark` adds."""
    _set_ports(spec, own_ports(spec))


def _set_ports(spec: api.ServiceSpec, ports: list[api.PortConfig]) -> None:
    if ports != list(spec.endpoint.ports):  # even an empty write would create `endpoint`
        spec.endpoint.CopyFrom(api.EndpointSpec(mode=spec.endpoint.mode, ports=ports))
        if not spec.endpoint.ByteSize():
            spec.ClearField("endpoint")


def check_spec(spec: api.ServiceSpec) -> None:
    """Raise InvalidArgumentError if the proxy could not serve the service's domains."""
    values = options.of_service(spec)
    if values.domains and (problem := _find_problem(spec, values)):
        raise InvalidArgumentError(f"{labels.DOMAINS} {problem}")


def _find_problem(spec: api.ServiceSpec, values: ServiceOptions) -> str:
    if services.is_job(api.Service(spec=spec)):
        return "is not supported for jobs: use the mode replicated or global"
    if spec.endpoint.mode == api.EndpointSpec.ResolutionMode.DNSRR:
        return "needs the routing mesh, which dnsrr does not use: use the endpoint mode vip"
    for name, _ in map(domain_names.split, filter(domain_names.is_wildcard, values.domains)):
        if not (values.domain_certificate or uses_local_ca(values, name)):
            return (
                f"has the wildcard {name}, for which ACME needs a DNS challenge: list each name, or"
                " set --domain-certificate or --domain-ca local"
            )
    return _find_port_problem(spec, values) if images.is_host(spec.task.container.image) else ""


def _find_port_problem(spec: api.ServiceSpec, values: ServiceOptions) -> str:
    port = target_port(spec)
    is_held = any(isinstance(item, TcpAddress) and item.port == port for item in values.socket)
    if is_held or (values.socket and not (values.auto_port or named_port(spec))):
        return (
            "cannot use a socket in swarmd.socket: let the program open a port itself, and set"
            " --auto-port or --domain-port"
        )
    if port in proxy_settings.PORTS and not (values.auto_port or values.private_network):
        return (
            f"would use port {port} of the node, which belongs to the proxy: set --domain-port to"
            " the program's port, or use --auto-port or --private-network"
        )
    return ""

"""Detection of published port conflicts within and between services."""

from typing import Final

from swarmd import api
from swarmd.errors import InvalidArgumentError
from swarmd.rules.networking import private_networks, proxy_settings
from swarmd.store import ReadTx

_INGRESS: Final = api.PortConfig.PublishMode.INGRESS
_HOST: Final = api.PortConfig.PublishMode.HOST
_Port = tuple[int, int]  # protocol, number


def check_endpoint(spec: api.EndpointSpec) -> None:
    """Reject duplicate ports, and routing mesh ports in DNS round-robin mode."""
    seen: set[_Port] = set()
    is_dnsrr = spec.mode == api.EndpointSpec.ResolutionMode.DNSRR
    for port in spec.ports:
        if is_dnsrr and port.publish_mode == _INGRESS:
            raise InvalidArgumentError(
                "EndpointSpec: port published with ingress mode can't be used with dnsrr mode"
            )
        if port.published_port == 0:  # assigned later by the allocator
            continue
        if _key(port) in seen:
            raise InvalidArgumentError("EndpointSpec: duplicate published ports provided")
        seen.add(_key(port))


def check_conflicts(tx: ReadTx, spec: api.EndpointSpec, own_id: str = "") -> None:
    """Reject ports that another service publishes.

    Two services may publish the same port in host mode, because the scheduler places them on
    different nodes.
    """
    ingress = _published_ports(spec, _INGRESS)
    all_ports = ingress | _published_ports(spec, _HOST)
    if not all_ports:
        return
    proxy = tx.proxies.get(proxy_settings.ID)
    if proxy is not None and proxy.enabled and (number := proxy_settings.conflicting_port(spec)):
        raise InvalidArgumentError(
            f"port '{number}' is already in use by the HTTPS proxy: give the service domains"
            " instead, or run `swarmctl proxy disable`"
        )
    for service in tx.services.find():
        if service.id == own_id or not service.spec.endpoint.ports:  # The allocator frees the rest.
            continue
        for port in (*service.spec.endpoint.ports, *service.endpoint.ports):
            if port.publish_mode == _HOST and _key(port) in ingress:
                raise _conflict_error(port, service, "a host-published port")
            if port.publish_mode == _INGRESS and _key(port) in all_ports:
                raise _conflict_error(port, service, "an ingress port")


def needs_ingress(spec: api.ServiceSpec) -> bool:
    """Return whether the service publishes a port on the routing mesh, or is routed through it."""
    is_published = any(port.publish_mode == _INGRESS for port in spec.endpoint.ports)
    return is_published or private_networks.uses_ingress(spec)


def _published_ports(
    spec: api.EndpointSpec, mode: api.PortConfig.PublishMode.ValueType
) -> set[_Port]:
    return {_key(p) for p in spec.ports if p.published_port != 0 and p.publish_mode == mode}


def _key(port: api.PortConfig) -> _Port:
    return port.protocol, port.published_port


def _conflict_error(port: api.PortConfig, service: api.Service, usage: str) -> InvalidArgumentError:
    name = service.spec.annotations.name
    return InvalidArgumentError(
        f"port '{port.published_port}' is already in use by service '{name}' ({service.id}) "
        f"as {usage}"
    )

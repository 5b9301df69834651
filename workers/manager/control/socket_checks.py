"""Validation of the sockets that nodes hold for a service."""

from swarmd import api
from swarmd.api import images
from swarmd.errors import InvalidArgumentError
from swarmd.rules.networking.sockets import TcpAddress
from swarmd.rules.settings import options
from swarmd.store import ReadTx


def check_spec(spec: api.ServiceSpec) -> None:
    """Reject settings that cannot work with a service's sockets."""
    values = options.of_service(spec)
    if not values.socket or not images.is_host(spec.task.container.image):
        return
    if values.socket_stdin and len(values.socket) > 1:
        raise InvalidArgumentError("swarmd.socket-stdin passes one socket: remove the others")
    if values.socket_stdin and spec.task.container.open_stdin:
        raise InvalidArgumentError("swarmd.socket-stdin conflicts with open stdin: remove one")
    for port in spec.endpoint.ports:
        used = {port.target_port, port.published_port} & _socket_ports(spec)
        if used and port.protocol == api.PortConfig.TCP:
            raise InvalidArgumentError(
                f"port {min(used)} cannot be both published and in swarmd.socket: remove the"
                " published port, because clients connect to the socket's own address"
            )


def check_conflicts(tx: ReadTx, spec: api.ServiceSpec, old: api.ServiceSpec | None = None) -> None:
    """Reject a new port that one service has as a socket and another on the routing mesh."""
    old = old or api.ServiceSpec()
    sockets = _socket_ports(spec) - _socket_ports(old)
    published = _mesh_ports(spec.endpoint) - _mesh_ports(old.endpoint)
    for other in tx.services.find() if sockets or published else ():
        name = other.spec.annotations.name
        endpoints = (other.endpoint, other.spec.endpoint) if other.spec.endpoint.ports else ()
        used = sockets & _mesh_ports(*endpoints)
        if (used := used | published & _socket_ports(other.spec)) and name != spec.annotations.name:
            raise InvalidArgumentError(
                f"port '{min(used)}' is already in use by service '{name}' ({other.id}): a socket"
                " cannot share a published port"
            )


def _socket_ports(spec: api.ServiceSpec) -> set[int]:
    addresses = options.of_service(spec).socket if images.is_host(spec.task.container.image) else ()
    return {address.port for address in addresses if isinstance(address, TcpAddress)}


def _mesh_ports(*endpoints: api.Endpoint | api.EndpointSpec) -> set[int]:
    return {
        port.published_port
        for endpoint in endpoints
        for port in endpoint.ports
        if port.protocol == api.PortConfig.TCP and port.publish_mode == api.PortConfig.INGRESS
    }

"""The ports that a deployer's service may occupy on the nodes."""

from collections.abc import Iterable
from typing import Final

from swarmd import api
from swarmd.api.runtime import images
from swarmd.api.settings import options
from swarmd.config import DEFAULT_DATA_PATH_PORT
from swarmd.rpc.sockets import split_host_port
from swarmd.store import ReadTx
from workers.manager.access.permissions import stack_of
from workers.manager.access.scope import Scope

_ALL_PORTS: Final = range(1 << 16)
_DEFAULT_RANGES: Final = (range(1024, 20_000), range(30_000, 1 << 16))
"""The unprivileged ports, except those that nodes assign with --auto-port."""
_CLUSTER_PORTS: Final = frozenset({2375, 2376, 2377, 4242, 4791, 7946, 25353})
"""The Engine API, the cluster API, `node check`, Docker's discovery and the DNS server."""

_Port = tuple[int, int]  # protocol, number


def check_ports(scope: Scope, ports: Iterable[api.PortConfig]) -> None:
    """Refuse new ports that are not granted, or that the cluster or another stack uses."""
    for port in ports:
        if port.published_port not in _ALL_PORTS or port.target_port not in _ALL_PORTS[1:]:
            raise scope.refuse(f"the invalid port {port.published_port}:{port.target_port}")
    new = _occupied(scope.service) - _occupied(scope.stored)
    if not new:
        return
    reserved, foreign = _cluster_ports(scope.tx), _foreign_ports(scope)
    for protocol, number in sorted(new):
        setting = f"port {number}" if number else "an automatic published port"
        if number in reserved:
            raise scope.refuse(f"{setting}, which the cluster uses")
        if not _is_granted(scope, number):
            missing = "a deployer grant that lists it in --port"
            if not any(port.published_port == number for port in ports):
                missing += ", or --auto-port, because a host process opens its target port itself"
            raise scope.refuse(setting, missing)
        if number and (protocol, number) in foreign:
            raise scope.refuse(setting, "the deployer role for the stack that already uses it")


def _occupied(spec: api.ServiceSpec) -> set[_Port]:
    """Return the published ports, and the target ports that can reach any program on the node."""
    ports: set[_Port] = {(port.protocol, port.published_port) for port in spec.endpoint.ports}
    if images.is_host(spec.task.container.image) and not options.of_service(spec).auto_port:
        ports |= {(port.protocol, port.target_port) for port in spec.endpoint.ports}
    return ports


def _is_granted(scope: Scope, number: int) -> bool:
    is_default = not number or any(number in ports for ports in _DEFAULT_RANGES)
    return any(
        any(ports.first <= number <= ports.last for ports in grant.ports)
        if grant.ports
        else is_default
        for grant in scope.grants
    )


def _cluster_ports(tx: ReadTx) -> set[int]:
    ports = set(_CLUSTER_PORTS)
    for cluster in tx.clusters.find():
        vxlan = cluster.VXLANUDPPort or DEFAULT_DATA_PATH_PORT
        ports |= {vxlan, vxlan + 1}  # the second is WireGuard's
    addresses = (node.manager_status.addr for node in tx.nodes.find())
    return ports | {int(port) for _, port in map(split_host_port, filter(None, addresses)) if port}


def _foreign_ports(scope: Scope) -> set[_Port]:
    ports: set[_Port] = set()
    for service in scope.tx.services.find():
        if not scope.can_deploy(stack_of(service.spec.annotations)):
            ports |= _occupied(service.spec)
            ports |= {(port.protocol, port.published_port) for port in service.endpoint.ports}
    return ports

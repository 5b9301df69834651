"""The ports that a deployer's service may occupy on the nodes."""

from collections.abc import Iterable
from functools import partial
from typing import Final

from swarmd import api
from swarmd.api import images
from swarmd.api.protos.access_pb2 import Grant
from swarmd.config import DEFAULT_DATA_PATH_PORT
from swarmd.rpc.sockets import split_host_port
from swarmd.rules.grants import covers
from swarmd.rules.networking import domains
from swarmd.rules.networking.sockets import TcpAddress
from swarmd.rules.settings import options
from swarmd.store import ReadTx
from workers.manager.control.access.permissions import check_all, check_each, stack_of
from workers.manager.control.access.scope import Scope

_ALL_PORTS: Final = range(1 << 16)
_DEFAULT_RANGES: Final = (range(1024, 20_000), range(30_000, 1 << 16))
"""The unprivileged ports, except those that nodes assign with --auto-port."""
_CLUSTER_PORTS: Final = frozenset({2375, 2376, 2377, 4242, 4791, 7946, 25353})
"""The Engine API, the cluster API, `node check`, Docker's discovery and the DNS server."""

_Port = tuple[int, int]  # protocol, number


def check_ports(scope: Scope, ports: Iterable[api.PortConfig]) -> None:
    """Refuse new ports that are not granted, or that the cluster or another stack uses."""
    new = _occupied(scope.service) - _occupied(scope.stored)
    check_all(
        *(partial(_check_valid, scope, port) for port in ports), partial(_check_new, scope, new)
    )


def check_host_ports(scope: Scope, text: str) -> None:
    granted = [span for grant in scope.grants for span in grant.limits.host_ports]

    def check(number: int) -> None:
        if not _contains(granted, number):
            raise scope.refuse(f"--host-port {number}", "a grant that lists it in --host-port")

    check_each(sorted(scope.parse(options.OPTIONS["host_port"], text)), check)


def _check_valid(scope: Scope, port: api.PortConfig) -> None:
    if port.published_port not in _ALL_PORTS or port.target_port not in _ALL_PORTS[1:]:
        raise scope.refuse(f"the invalid port {port.published_port}:{port.target_port}")


def _check_new(scope: Scope, new: set[_Port]) -> None:
    if not new:
        return
    reserved, foreign = _cluster_ports(scope.tx), _foreign_ports(scope)
    targets = _targets(scope.service) - _published(scope.service)

    def check(port: _Port) -> None:
        number = port[1]
        setting = f"port {number}" if number else "an automatic published port"
        if number in reserved:
            raise scope.refuse(f"{setting}, which the cluster uses")
        if not _is_granted(scope, number):
            missing = "a deployer grant that lists it in --port"
            if _is_promised(scope, number):
                setting += ", which is granted to another stack"
            if port in targets:
                missing += (
                    ", or --private-network or --auto-port, because a host process opens its"
                    " target port itself"
                )
            raise scope.refuse(setting, missing)
        if number and port in foreign:
            raise scope.refuse(setting, "the deployer role for the stack that already uses it")

    check_each(sorted(new), check)


def _occupied(spec: api.ServiceSpec) -> set[_Port]:
    return _published(spec) | _targets(spec)


def _published(spec: api.ServiceSpec) -> set[_Port]:
    """Return the published ports, and those of the sockets that a node holds for the service."""
    ports: set[_Port] = {(port.protocol, port.published_port) for port in domains.own_ports(spec)}
    sockets = options.of_service(spec).socket
    tcp = api.PortConfig.Protocol.TCP
    return ports | {(tcp, item.port) for item in sockets if isinstance(item, TcpAddress)}


def _targets(spec: api.ServiceSpec) -> set[_Port]:
    """Return the target ports that can reach any program on the node."""
    values = options.of_service(spec)
    if not images.is_host(spec.task.container.image) or values.auto_port or values.private_network:
        return set()
    return {(port.protocol, port.target_port) for port in spec.endpoint.ports}


def _contains(ranges: Iterable[Grant.PortRange], number: int) -> bool:
    return any(span.first <= number <= span.last for span in ranges)


def _is_granted(scope: Scope, number: int) -> bool:
    if any(_contains(grant.ports, number) for grant in scope.grants):
        return True
    is_default = not number or any(number in ports for ports in _DEFAULT_RANGES)
    has_defaults = not all(grant.ports for grant in scope.grants)
    return is_default and has_defaults and not _is_promised(scope, number)


def _is_promised(scope: Scope, number: int) -> bool:
    """Return whether the port is granted to other stacks, but not to this one."""
    holders = [grant for grant in scope.tx.grants.find() if _contains(grant.ports, number)]
    return bool(holders) and not any(covers(grant.stack, scope.stack) for grant in holders)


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

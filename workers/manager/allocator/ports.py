"""Allocation of published ports.

The rules are SwarmKit's. An ingress port is cluster-wide and belongs to one service per protocol.
If no published port is specified, one is chosen from 30000-32767 and kept for as long as the port's
name, protocol and target stay the same; the port for domains is kept even if its target changes.
Host-mode ports are copied unchanged.
"""

from collections import defaultdict
from collections.abc import Iterable
from typing import Final

from swarmd import api
from swarmd.errors import SwarmError
from swarmd.rules.networking import listening

DYNAMIC_PORTS: Final = range(30000, 32768)
ALL_PORTS: Final = range(1, 65536)
INGRESS: Final = api.PortConfig.PublishMode.INGRESS

_Key = tuple[str, int, int]


class PortUnavailableError(SwarmError):
    """A port is not available, so the service must wait."""


class PortPool:
    """The ingress ports that services hold, by protocol."""

    def __init__(self) -> None:
        self._taken: dict[int, dict[int, str]] = defaultdict(dict)

    def restore(self, service: api.Service) -> None:
        """Record the ports of an existing endpoint."""
        for port in service.endpoint.ports:
            if port.publish_mode == INGRESS and port.published_port:
                self._taken[port.protocol].setdefault(port.published_port, service.id)

    def release(self, service_id: str) -> None:
        """Release all ports of a service."""
        for ports in self._taken.values():
            for number in [number for number, owner in ports.items() if owner == service_id]:
                del ports[number]

    def reserve(self, service_id: str, protocol: int, requested: int) -> int:
        """Reserve the requested port, or a dynamic port for 0. Raises PortUnavailableError."""
        taken = self._taken[protocol]
        choices: Iterable[int] = (requested,) if requested else DYNAMIC_PORTS
        for number in choices:
            if number not in taken and number in ALL_PORTS:
                taken[number] = service_id
                return number
        description = f"port {requested}" if requested else "a dynamic port"
        message = f"{description} is not available for publishing"
        raise PortUnavailableError(message)


def is_allocated(service: api.Service) -> bool:
    """Return whether the endpoint's ports match the spec."""
    requested, allocated = service.spec.endpoint.ports, service.endpoint.ports
    if not requested and not service.HasField("endpoint"):
        return True
    if len(requested) != len(allocated) or service.spec.endpoint != service.endpoint.spec:
        return False
    if service.spec.HasField("endpoint") != service.endpoint.HasField("spec"):
        return False  # is_dirty compares field presence too
    return all(
        _satisfies(request, port) for request, port in zip(requested, allocated, strict=True)
    )


def task_endpoint(task: api.Task, service: api.Service) -> api.Endpoint:
    """Return the service's endpoint, but with the task's own ports if it runs an older version."""
    own = task.endpoint.spec
    if task.spec_version == service.spec_version or own.ports == service.endpoint.spec.ports:
        return service.endpoint
    ports = (
        next((port for port in service.endpoint.ports if _satisfies(requested, port)), requested)
        for requested in own.ports
    )
    return api.Endpoint(
        spec=own if task.endpoint.HasField("spec") else None,
        ports=ports,
        virtual_ips=service.endpoint.virtual_ips,
    )


def _satisfies(requested: api.PortConfig, allocated: api.PortConfig) -> bool:
    ingress = requested.publish_mode == INGRESS
    if ingress and not requested.published_port:
        return (
            allocated.publish_mode == INGRESS
            and bool(allocated.published_port)
            and (_key(requested) == _key(allocated))
        )
    return requested == allocated


def allocate(service: api.Service, pool: PortPool) -> list[api.PortConfig]:
    """Reserve and return a service's ports. On PortUnavailableError, none stay reserved."""
    previous_ports = {
        _identity(port): port.published_port
        for port in service.endpoint.ports
        if port.publish_mode == INGRESS
    }
    pool.release(service.id)
    ports = []
    try:
        # A new dynamic port comes last, so that it cannot take an explicit or a previous one.
        for index, port in sorted(
            enumerate(service.spec.endpoint.ports),
            key=lambda pair: (not pair[1].published_port, _identity(pair[1]) not in previous_ports),
        ):
            allocated = api.PortConfig()
            allocated.CopyFrom(port)
            if port.publish_mode == INGRESS:
                allocated.published_port = _reserve_port(service.id, port, previous_ports, pool)
            ports.append((index, allocated))
    except PortUnavailableError:
        pool.release(service.id)
        raise
    return [port for _, port in sorted(ports, key=lambda pair: pair[0])]


def _reserve_port(
    service_id: str, port: api.PortConfig, previous_ports: dict[_Key, int], pool: PortPool
) -> int:
    previous = previous_ports.pop(_identity(port), 0)
    if port.published_port or not previous:
        return pool.reserve(service_id, port.protocol, port.published_port)
    try:
        return pool.reserve(service_id, port.protocol, previous)
    except PortUnavailableError:
        return pool.reserve(service_id, port.protocol, 0)


def _key(port: api.PortConfig) -> _Key:
    return port.name, port.protocol, port.target_port


def _identity(port: api.PortConfig) -> _Key:
    return (port.name, port.protocol, 0) if listening.is_domain_port(port) else _key(port)

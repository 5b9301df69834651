"""Convert host-mode ports to and from the Engine API format."""

from collections.abc import Mapping, Sequence
from typing import Any, Final

from swarmd import api
from swarmd.api import networks
from swarmd.api.enums import enum_name
from swarmd.rules import labels
from swarmd.rules.networking import listening
from workers.agent.executors.errors import RejectedError

_HOST: Final = api.PortConfig.PublishMode.HOST
_MAX_PORT: Final = 65535

Bindings = dict[str, list[dict[str, str]]]


def bindings(task: api.Task, network: str) -> Bindings:
    """Return port bindings, keyed like `80/tcp`. The engine allocates unspecified host ports."""
    port_map: Bindings = {}
    listen = task.service_annotations.labels.get(labels.LISTEN, "")
    for port in validate(task, network):
        if network != "host":  # On the host network, the container binds host ports directly.
            published = str(port.published_port) if port.published_port else ""
            host_ip = _host_ip(listening.bind_address(listen, port))
            port_map.setdefault(_port_key(port), []).append({**host_ip, "HostPort": published})
    return port_map


def _host_ip(address: str) -> dict[str, str]:
    if address and not address[0].isdigit():
        raise RejectedError(f"ports: {address} is an interface; host mode requires an IP address")
    return {"HostIp": address} if address else {}


def validate(task: api.Task, network: str) -> Sequence[api.PortConfig]:
    """Return the host-mode ports, or raise RejectedError if a port cannot be published.

    Ingress ports are skipped: the routing mesh reaches them through the ingress network.
    """
    is_on_ingress = any(networks.is_ingress(attachment.network) for attachment in task.networks)
    for port in [*task.endpoint.ports, *task.endpoint.spec.ports]:
        if port.publish_mode != _HOST:
            if is_on_ingress:
                continue
            raise RejectedError(
                f"ports: {port.target_port} is published by the ingress network, which is not "
                "available to containers on this node; use mode host"
            )
        if not 0 < port.target_port <= _MAX_PORT or port.published_port > _MAX_PORT:
            raise RejectedError(
                f"ports: {port.published_port}:{port.target_port} is not a valid port"
            )
        if network == "none":
            raise RejectedError(f"ports: {port.target_port} cannot be published on network none")
        if network == "host" and port.published_port not in (0, port.target_port):
            raise RejectedError(
                f"ports: on the host's network {port.target_port} cannot be published as "
                f"{port.published_port}"
            )
    return [port for port in task.endpoint.ports if port.publish_mode == _HOST]


def to_status(task: api.Task, port_map: Mapping[str, Any]) -> api.PortStatus:
    """Convert the engine's port map to the task's port status."""
    status = api.PortStatus()
    seen: set[tuple[str, int]] = set()
    names = {_port_key(port): port.name for port in task.endpoint.ports}
    for key, host_bindings in port_map.items():
        target, _, protocol = key.partition("/")
        for binding in host_bindings or ():  # The same port is listed for IPv4 and IPv6.
            published = int(binding.get("HostPort") or 0)
            if key not in names or (key, published) in seen:
                continue
            seen.add((key, published))
            status.ports.add(
                name=names[key],
                protocol=api.PortConfig.Protocol.Value(protocol.upper()),
                target_port=int(target),
                published_port=published,
                publish_mode=_HOST,
            )
    return status


def _port_key(port: api.PortConfig) -> str:
    return f"{port.target_port}/{enum_name(api.PortConfig.Protocol, port.protocol).lower()}"

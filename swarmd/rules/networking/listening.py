"""Bind addresses of published ports.

SwarmKit's PortConfig has no address field, so addresses are stored in a service label as
comma-separated entries such as `8080/tcp=127.0.0.1`. Docker Engine nodes ignore the label, so the
managers keep such a service off them.
"""

import ipaddress
import re
from collections.abc import Collection, Iterable, Iterator, Mapping
from typing import Final

from swarmd import api
from swarmd.api import images, networks
from swarmd.rules import labels

_INTERFACE: Final = re.compile(r"[A-Za-z][\w.@-]{0,14}", re.ASCII)
_PROTOCOLS: Final = {number: name.lower() for name, number in api.PortConfig.Protocol.items()}
_KEY: Final = re.compile(rf"(0|[1-9][0-9]{{0,4}})/(?:{'|'.join(_PROTOCOLS.values())})")
_MAX_PORT: Final = 65535
LOOPBACK: Final = "127.0.0.1"
DOMAIN_PORT_NAME: Final = "swarmd-domains"
WILDCARD_ADDRESSES: Final = ("", "0.0.0.0")  # noqa: S104  nothing is bound here


def key(port: api.PortConfig) -> str:
    """Return the key of a published port, such as `8080/tcp`."""
    return f"{port.published_port}/{_PROTOCOLS.get(port.protocol)}"


def is_domain_port(port: api.PortConfig) -> bool:
    """Return whether this is the port that the manager adds to a service with domains."""
    return port.name == DOMAIN_PORT_NAME


def parse(text: str) -> dict[str, str]:
    """Return the address or interface for each port; raise ValueError for an invalid entry."""
    bindings: dict[str, str] = {}
    for port, address in _entries(text):
        if not is_key(port):
            raise ValueError("each entry must be PORT/PROTOCOL=ADDRESS, such as 8080/tcp=127.0.0.1")
        if not is_bind_address(address):
            raise ValueError(f'"{address}" is neither an IPv4 address nor an interface')
        if bindings.setdefault(port, address) != address:
            raise ValueError(f"port {port} can only be bound to one address or interface")
    return bindings


def read(text: str) -> dict[str, str]:
    """Read a stored label, replacing each invalid address with the loopback address."""
    return {
        port: address if is_bind_address(address) else LOOPBACK for port, address in _entries(text)
    }


def restricted(annotations: api.Annotations) -> dict[str, str]:
    """Return the address or interface of each port of a service that is not open on all."""
    bindings = read(annotations.labels.get(labels.LISTEN, ""))
    return {port: where for port, where in bindings.items() if where not in WILDCARD_ADDRESSES}


def bind_address(text: str, port: api.PortConfig) -> str:
    """Return the address or interface for a port, or "" for all addresses.

    An entry with an unreadable port could refer to any port, so it restricts all unlisted ones.
    """
    if is_domain_port(port):
        return LOOPBACK
    bindings = read(text)
    address = bindings.get(key(port), "" if all(map(is_key, bindings)) else LOOPBACK)
    return "" if address in WILDCARD_ADDRESSES else address


def effective_label(service: api.Service) -> str:
    """Return a valid label for the service's allocated ports, which agents of any release obey."""
    text = service.spec.annotations.labels.get(labels.LISTEN, "")
    if not (text or any(map(is_domain_port, service.endpoint.ports))):
        return ""
    fixed = set(map(key, service.spec.endpoint.ports))
    bindings = {}
    for port in service.endpoint.ports:
        address = bind_address(text, port)
        if not address and key(port) not in fixed:  # dynamic ports are listed as port 0
            address = bind_address(text, api.PortConfig(protocol=port.protocol))
        bindings[key(port)] = address
    return _format_label(bindings)


def _entries(text: str) -> Iterator[tuple[str, str]]:
    for entry in filter(str.strip, text.split(",")):
        port, _, address = entry.strip().partition("=")
        yield port, address


def is_key(text: str) -> bool:
    match = _KEY.fullmatch(text)
    return match is not None and int(match[1]) <= _MAX_PORT


def _format_label(bindings: Mapping[str, str], kept: Iterable[tuple[str, str]] = ()) -> str:
    restricted = [
        (port, address) for port, address in bindings.items() if address not in WILDCARD_ADDRESSES
    ]
    return ",".join(f"{port}={address}" for port, address in sorted([*kept, *restricted]))


def is_bind_address(text: str) -> bool:
    """Return whether the text is an IPv4 address or an interface name."""
    try:
        ipaddress.IPv4Address(text)
    except ValueError:
        return text != "localhost" and bool(_INTERFACE.fullmatch(text))
    return True


def collect_addresses(ports: Iterable[tuple[api.PortConfig, str]]) -> dict[str, str]:
    """Return the address for each port; raise ValueError if a port has two different ones."""
    bindings: dict[str, str] = {}
    for port, address in ports:
        other = bindings.setdefault(key(port), address)
        if other != address and not (other in WILDCARD_ADDRESSES and address in WILDCARD_ADDRESSES):
            subject = f"port {key(port)}" if port.published_port else "dynamically assigned ports"
            raise ValueError(f"{subject} can only be bound to one address or interface")
    return bindings


def update_label(spec: api.ServiceSpec, bindings: Mapping[str, str]) -> None:
    """Set the addresses of these ports. Other entries are kept, even if they are invalid."""
    text = spec.annotations.labels.pop(labels.LISTEN, "")
    kept = [(port, address) for port, address in _entries(text) if port not in bindings]
    if label := _format_label(bindings, kept):
        spec.annotations.labels[labels.LISTEN] = label


def bind_warnings(spec: api.ServiceSpec, nodes: Iterable[api.Node]) -> Iterator[str]:
    """Yield a warning for each bind address that some nodes ignore, or that no node can have.

    Nodes do not report their interfaces, so interface names are not checked.
    """
    node_list = list(nodes)
    hosts = [
        ipaddress.IPv4Network(plugin.name)
        for node in node_list
        for plugin in node.description.engine.plugins
        if plugin.type == networks.HOST_SUBNET
    ]
    has_engines = any(map(networks.has_docker_overlay, node_list))
    is_container = not images.is_host(spec.task.container.image)
    if has_engines and is_container and spec.annotations.labels.get(labels.DOMAINS):
        yield f"Docker Engine nodes open the port for {labels.DOMAINS} on all addresses"
    for port, binding in restricted(spec.annotations).items():
        if not hosts or _INTERFACE.fullmatch(binding):
            continue
        address = ipaddress.IPv4Address(binding)
        if not (address.is_loopback or any(address in host for host in hosts)):
            yield f"port {port} is not open on any node: no node is on a network with {binding}"


def addresses(where: str, own: Mapping[str, Collection[str]]) -> Iterable[str]:
    """Resolve the bind address or interface `where`; `own` maps local interfaces to addresses."""
    return own.get(where, ()) if _INTERFACE.fullmatch(where) else (where,)

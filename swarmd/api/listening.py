"""At which addresses of a node a published port is open, where not at all of them.

SwarmKit's ports have no field for that, so a label of the service says it: `8080/tcp=127.0.0.1`,
with commas between several. Who does not know the label opens the port everywhere.
"""

import ipaddress
import re
from collections.abc import Collection, Iterable, Iterator, Mapping
from typing import Final

from swarmd import api
from swarmd.api import images, labels, networks

_INTERFACE: Final = re.compile(r"[A-Za-z][\w.@-]{0,14}", re.ASCII)
_PROTOCOLS: Final = {number: name.lower() for name, number in api.PortConfig.Protocol.items()}
_KEY: Final = re.compile(rf"(0|[1-9][0-9]{{0,4}})/(?:{'|'.join(_PROTOCOLS.values())})")
_MAX_PORT: Final = 65535
LOOPBACK: Final = "127.0.0.1"
EVERYWHERE: Final = ("", "0.0.0.0")  # noqa: S104  nothing is bound here


def key(port: api.PortConfig) -> str:
    """Names a published port: 8080/tcp."""
    return f"{port.published_port}/{_PROTOCOLS.get(port.protocol)}"


def parse(text: str) -> dict[str, str]:
    """Return the address or interface for each port; raise ValueError for an invalid entry."""
    places: dict[str, str] = {}
    for port, place in _entries(text):
        if not _is_key(port):
            raise ValueError("each entry must be PORT/PROTOCOL=ADDRESS, such as 8080/tcp=127.0.0.1")
        if not is_bind_address(place):
            raise ValueError(f'"{place}" is neither an IPv4 address nor an interface')
        if places.setdefault(port, place) != place:
            raise ValueError(f"port {port} can only be bound to one address or interface")
    return places


def read(text: str) -> dict[str, str]:
    """Read a stored label, replacing each invalid address with the loopback address."""
    return {port: place if is_bind_address(place) else LOOPBACK for port, place in _entries(text)}


def bind_address(text: str, port: api.PortConfig) -> str:
    """Return the address or interface for a port, or "" for all addresses.

    An entry with an unreadable port could refer to any port, so it restricts all unlisted ones.
    """
    places = read(text)
    place = places.get(key(port), "" if all(map(_is_key, places)) else LOOPBACK)
    return "" if place in EVERYWHERE else place


def effective_label(service: api.Service) -> str:
    """Return a valid label for the service's allocated ports, which agents of any release obey."""
    text = service.spec.annotations.labels.get(labels.LISTEN, "")
    if not text:
        return ""
    fixed = set(map(key, service.spec.endpoint.ports))
    places = {}
    for port in service.endpoint.ports:
        place = bind_address(text, port)
        if not place and key(port) not in fixed:  # dynamic ports are listed as port 0
            place = bind_address(text, api.PortConfig(protocol=port.protocol))
        places[key(port)] = place
    return _label(places)


def _entries(text: str) -> Iterator[tuple[str, str]]:
    for entry in filter(str.strip, text.split(",")):
        port, _, place = entry.strip().partition("=")
        yield port, place


def _is_key(text: str) -> bool:
    match = _KEY.fullmatch(text)
    return match is not None and int(match[1]) <= _MAX_PORT


def _label(places: Mapping[str, str], kept: Iterable[tuple[str, str]] = ()) -> str:
    restricted = [(port, place) for port, place in places.items() if place not in EVERYWHERE]
    return ",".join(f"{port}={place}" for port, place in sorted([*kept, *restricted]))


def is_bind_address(text: str) -> bool:
    """Whether that is an IPv4 address or the name of an interface."""
    try:
        ipaddress.IPv4Address(text)
    except ValueError:
        return text != "localhost" and bool(_INTERFACE.fullmatch(text))
    return True


def collect_addresses(ports: Iterable[tuple[api.PortConfig, str]]) -> dict[str, str]:
    """Return the address for each port; raise ValueError if a port has two different ones."""
    places: dict[str, str] = {}
    for port, place in ports:
        other = places.setdefault(key(port), place)
        if other != place and not (other in EVERYWHERE and place in EVERYWHERE):
            what = f"port {key(port)}" if port.published_port else "dynamically assigned ports"
            raise ValueError(f"{what} can only be bound to one address or interface")
    return places


def set_on(spec: api.ServiceSpec, places: Mapping[str, str]) -> None:
    """Set the addresses of these ports. Other entries are kept, even if they are invalid."""
    text = spec.annotations.labels.pop(labels.LISTEN, "")
    kept = [(port, place) for port, place in _entries(text) if port not in places]
    if label := _label(places, kept):
        spec.annotations.labels[labels.LISTEN] = label


def bind_warnings(spec: api.ServiceSpec, nodes: Iterable[api.Node]) -> Iterator[str]:
    """Yield a warning for each bind address that some nodes ignore, or that no node can have.

    Nodes do not report their interfaces, so interface names are not checked.
    """
    known = list(nodes)
    hosts = [
        ipaddress.IPv4Network(plugin.name)
        for node in known
        for plugin in node.description.engine.plugins
        if plugin.type == networks.HOST_SUBNET
    ]
    has_engines = any(map(networks.has_docker_overlay, known))
    for port, where in read(spec.annotations.labels.get(labels.LISTEN, "")).items():
        if where in EVERYWHERE:
            continue
        if has_engines and not images.is_host(spec.task.container.image):
            yield f"Docker Engine nodes open port {port} on all addresses, not only on {where}"
            continue
        if not hosts or _INTERFACE.fullmatch(where):
            continue
        address = ipaddress.IPv4Address(where)
        if not (address.is_loopback or any(address in host for host in hosts)):
            yield f"port {port} is open nowhere: no node is on a network with {where}"


def addresses(where: str, own: Mapping[str, Collection[str]]) -> Iterable[str]:
    """Those of a host that are meant; `own` are its addresses by interface."""
    return own.get(where, ()) if _INTERFACE.fullmatch(where) else (where,)

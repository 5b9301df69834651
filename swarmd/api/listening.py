"""At which addresses of a node a published port is open, where not at all of them.

SwarmKit's ports have no field for that, so a label of the service says it: `8080/tcp=127.0.0.1`,
with commas between several. Who does not know the label opens the port everywhere.
"""

import ipaddress
import re
from collections.abc import Collection, Iterable, Iterator, Mapping
from typing import Final

from swarmd import api
from swarmd.api import labels, networks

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
        if not is_place(place):
            raise ValueError(f'"{place}" is neither an IPv4 address nor an interface')
        if places.setdefault(port, place) != place:
            raise ValueError(f"port {port} can only be bound to one address or interface")
    return places


def read(text: str) -> dict[str, str]:
    """Read a stored label, replacing each invalid address with the loopback address."""
    return {port: place if is_place(place) else LOOPBACK for port, place in _entries(text)}


def bind_address(text: str, port: api.PortConfig) -> str:
    """Return the address or interface for a port, or "" for all addresses.

    An entry with an unreadable port could refer to any port, so it restricts all unlisted ones.
    """
    places = read(text)
    place = places.get(key(port), "" if all(map(_is_key, places)) else LOOPBACK)
    return "" if place in EVERYWHERE else place


def resolved(service: api.Service) -> str:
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


def _label(places: Mapping[str, str]) -> str:
    return ",".join(
        f"{port}={place}" for port, place in sorted(places.items()) if place not in EVERYWHERE
    )


def is_place(text: str) -> bool:
    """Whether that is an IPv4 address or the name of an interface."""
    try:
        ipaddress.IPv4Address(text)
    except ValueError:
        return text != "localhost" and bool(_INTERFACE.fullmatch(text))
    return True


def set_on(spec: api.ServiceSpec, wanted: Mapping[str, str]) -> None:
    """Add these to the label, and take out ports that the service does not publish any more."""
    text = spec.annotations.labels.pop(labels.LISTEN, "")
    places = {
        key(port): wanted.get(key(port), bind_address(text, port)) for port in spec.endpoint.ports
    }
    if label := _label(places):
        spec.annotations.labels[labels.LISTEN] = label


def nowhere(spec: api.ServiceSpec, nodes: Iterable[api.Node]) -> Iterator[str]:
    """A sentence for each port at an address that no node can have, by what its host is on.

    Docker Engines open it at every address. Of an interface nodes do not tell.
    """
    known = list(nodes)
    hosts = [
        ipaddress.IPv4Network(plugin.name)
        for node in known
        for plugin in node.description.engine.plugins
        if plugin.type == networks.HOST_SUBNET
    ]
    if not hosts or any(map(networks.carries_overlay, known)):
        return
    for port, where in read(spec.annotations.labels.get(labels.LISTEN, "")).items():
        if _INTERFACE.fullmatch(where) or where in EVERYWHERE:
            continue
        address = ipaddress.IPv4Address(where)
        if not (address.is_loopback or any(address in host for host in hosts)):
            yield f"port {port} is open nowhere: no node is on a network with {where}"


def addresses(where: str, own: Mapping[str, Collection[str]]) -> Iterable[str]:
    """Those of a host that are meant; `own` are its addresses by interface."""
    return own.get(where, ()) if _INTERFACE.fullmatch(where) else (where,)

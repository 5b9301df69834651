"""The addresses of the listening sockets that a node holds for a service."""

import ipaddress
import itertools
import re
from dataclasses import dataclass
from typing import Final

_MAX_PATH_BYTES: Final = 107
_MAX_PORT: Final = 65535
MAX_SOCKETS: Final = 16
_FORMS: Final = "IP:PORT or an absolute path, such as 127.0.0.1:8000, [::]:80 or /run/web.sock"


@dataclass(frozen=True, slots=True)
class TcpAddress:
    """An IP address and a port. `::` includes all IPv4 addresses."""

    host: str
    port: int

    def __str__(self) -> str:
        return f"[{self.host}]:{self.port}" if ":" in self.host else f"{self.host}:{self.port}"


@dataclass(frozen=True, slots=True)
class UnixAddress:
    """An absolute path without empty, `.` or `..` components."""

    path: str

    def __str__(self) -> str:
        return self.path


Address = TcpAddress | UnixAddress


def parse(text: str) -> Address:
    """Return the address in its canonical form, or raise ValueError."""
    if text.startswith("/"):
        if not text.isprintable() or {"", ".", ".."} & set(text[1:].split("/")):
            raise ValueError('a path must name a file, without "//", "." or ".."')
        if len(text.encode()) > _MAX_PATH_BYTES:
            raise ValueError(f"a socket's path must be at most {_MAX_PATH_BYTES} bytes")
        return UnixAddress(text)
    match = re.fullmatch(r"(?:([0-9.]+)|\[([0-9a-fA-F:]+)\]):([0-9]{1,5})", text)
    if not match or not 0 < int(match[3]) <= _MAX_PORT:
        raise ValueError(f"must be {_FORMS}")
    try:
        host = ipaddress.IPv4Address(match[1]) if match[1] else ipaddress.IPv6Address(match[2])
    except ValueError as error:
        raise ValueError(f"must be {_FORMS}") from error
    return TcpAddress(str(getattr(host, "ipv4_mapped", None) or host), int(match[3]))


def parse_list(text: str) -> tuple[Address, ...]:
    """Return comma-separated addresses in their order, or raise ValueError."""
    addresses = tuple(parse(item.strip()) for item in text.split(","))
    if len(addresses) > MAX_SOCKETS:
        raise ValueError(f"a service can have at most {MAX_SOCKETS} sockets")
    for first, second in itertools.combinations(addresses, 2):
        if overlap(first, second):
            raise ValueError(f"{first} and {second} cannot both be bound")
    return addresses


def overlap(first: Address, second: Address) -> bool:
    """Return whether a host can bind only one of two addresses."""
    if isinstance(first, UnixAddress) or isinstance(second, UnixAddress):
        return first == second
    hosts = {first.host, second.host}
    is_ipv4 = not any(":" in host for host in hosts)
    has_wildcard = "::" in hosts or (is_ipv4 and "0.0.0.0" in hosts)  # noqa: S104 - not bound here
    return first.port == second.port and (len(hosts) == 1 or has_wildcard)

"""Convert the short syntax of ports, volumes and hosts to the long syntax.

These functions raise ComposeError without a key path. The calling validator adds it.
"""

import re
from typing import Any, Final

from swarmd.ctl.compose.errors import ComposeError, excerpt

MAX_PORT: Final = 65535
PROTOCOLS: Final = ("tcp", "udp", "sctp")
PROPAGATIONS: Final = ("rprivate", "private", "rshared", "shared", "rslave", "slave")
CONSISTENCIES: Final = ("default", "consistent", "cached", "delegated")
_RANGE: Final = re.compile(r"([0-9]{1,5})(?:-([0-9]{1,5}))?", re.ASCII)
_DRIVE: Final = re.compile(r"[a-zA-Z]:[\\/]", re.ASCII)


def parse_ports(value: str | int) -> list[dict[str, Any]]:
    """Parse [IP:][HOST:]CONTAINER[/PROTOCOL], expanding port ranges."""
    *hosts, target = str(value).rsplit(":", 2)
    address = {"host_ip": hosts[0].strip("[]")} if len(hosts) > 1 and hosts[0] else {}
    return [{**port, **address} for port in _expand_ports(value, hosts, target)]


def _expand_ports(value: str | int, hosts: list[str], target: str) -> list[dict[str, Any]]:
    target, _, protocol = target.partition("/")
    protocol = protocol.lower() or "tcp"
    if protocol not in PROTOCOLS:
        raise ComposeError(f"{excerpt(protocol)!r} is not tcp, udp or sctp")
    first, last = _parse_port_range(target, value)
    published = hosts[-1] if hosts else ""
    if not published:
        return [{"target": port, "protocol": protocol} for port in range(first, last + 1)]
    low, high = _parse_port_range(published, value)
    if first == last:  # publish the single target on every port in the range
        return [_port(first, port, protocol) for port in range(low, high + 1)]
    if high - low != last - first:
        raise ComposeError(f"the port ranges in {excerpt(str(value))!r} have different lengths")
    return [_port(port, low + port - first, protocol) for port in range(first, last + 1)]


def _port(target: int, published: int, protocol: str) -> dict[str, Any]:
    return {"target": target, "published": published, "protocol": protocol}


def _parse_port_range(text: str, value: str | int) -> tuple[int, int]:
    match = _RANGE.fullmatch(text)
    first = int(match[1]) if match else 0
    last = int(match[2] or first) if match else 0
    if not 0 < first <= last <= MAX_PORT:
        raise ComposeError(f"{excerpt(str(value))!r} is not [[IP:]HOST:]CONTAINER[/PROTOCOL]")
    return first, last


def parse_volume(text: str) -> dict[str, Any]:
    """Parse [SOURCE:]TARGET[:OPTIONS], where SOURCE is a host path or a volume name."""
    parts = _split_paths(text)
    if not 0 < len(parts) <= 3 or not all(parts):  # noqa: PLR2004 - source, target and options
        raise ComposeError(f"{excerpt(text)!r} is not [SOURCE:]TARGET[:OPTIONS]")
    if len(parts) == 1:
        return {"type": "volume", "target": parts[0]}
    source, target, *options = parts
    mount = {"type": "bind" if is_path(source) else "volume", "source": source, "target": target}
    for option in options[0].split(",") if options else ():
        _set_option(mount, option)
    return mount


def _split_paths(text: str) -> list[str]:
    """Split on colons, except after a Windows drive letter."""
    parts: list[str] = []
    for part in text.split(":"):
        if parts and re.fullmatch("[a-zA-Z]", parts[-1]) and part[:1] in ("\\", "/"):
            parts[-1] += f":{part}"
        else:
            parts.append(part)
    return parts


def is_path(source: str) -> bool:
    """Return whether a mount source is a Unix or Windows path rather than a volume name."""
    return source[:1] in (".", "/", "~") or source.startswith("\\\\") or bool(_DRIVE.match(source))


def _set_option(mount: dict[str, Any], option: str) -> None:
    if option in ("ro", "rw"):
        mount["read_only"] = option == "ro"
    elif option == "nocopy":
        mount["volume"] = {"nocopy": True}
    elif option in PROPAGATIONS:
        mount.setdefault("bind", {})["propagation"] = option
    elif option in ("z", "Z"):
        mount.setdefault("bind", {})["selinux"] = option
    elif option in CONSISTENCIES:
        mount["consistency"] = option
    else:
        raise ComposeError(f"{excerpt(option)!r} is not a volume option")


def parse_reference(text: str) -> dict[str, Any]:
    """Expand the name of a secret or config to the long syntax."""
    return {"source": text}


def parse_hosts(value: Any) -> list[str]:
    """Convert a mapping or list to ordered HOST:IP entries, without IPv6 brackets."""
    pairs = [f"{host}:{ip}" for host, ip in value.items()] if isinstance(value, dict) else value
    return [_parse_host(text) for text in pairs]


def _parse_host(text: str) -> str:
    host, separator, address = text.partition("=") if "=" in text else text.partition(":")
    if not (host and separator and address) or re.search(r"[\s=]", address):
        raise ComposeError(f"{excerpt(text)!r} is not HOST:IP")
    if address.startswith("[") and address.endswith("]"):
        address = address[1:-1]
    return f"{host}:{address}"


def parse_cpus(value: str | float) -> str:
    """Validate a CPU count with at most nine decimal places, and return it as a string."""
    text = str(value)
    if not re.fullmatch(r"(?=.)[0-9]{0,9}(?:\.[0-9]{1,9}0*)?", text, re.ASCII):
        raise ComposeError(f"{excerpt(text)!r} is not a number of cores such as 0.5")
    return text

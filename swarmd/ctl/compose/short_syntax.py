"""The short ways to write ports, volumes, commands and hosts, as the long ones (pure).

Each raises ComposeError without a place: the shape that called it knows that.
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
_WORD: Final = re.compile(
    r"""(?P<space>\s+)|(?P<comment>\#[^\n]*)
    |(?P<word>(?:\\.|'[^']*'|"(?:\\.|[^"\\])*"|[^\s'"\\])+)""",
    re.VERBOSE | re.DOTALL,
)
_PIECE: Final = re.compile(r"""\\(.)|'([^']*)'|"((?:\\.|[^"\\])*)"|([^\\'"]+)""", re.DOTALL)


def split_command(text: str) -> list[str]:
    """Split a command line as a shell does; in double quotes a backslash escapes any character."""
    found, at = [], 0
    while at < len(text):
        match = _WORD.match(text, at)
        if match is None:
            raise ComposeError(f"a quote is not closed in {excerpt(text)!r}")
        if match["word"]:
            found.append(_PIECE.sub(_unquoted, match["word"]))
        at = match.end()
    return found


def _unquoted(piece: re.Match[str]) -> str:
    escaped, single, double, plain = piece.groups()
    if double is not None:
        return re.sub(r"\\(.)", r"\1", double, flags=re.DOTALL)
    return next(text for text in (escaped, single, plain) if text is not None)


def parse_ports(given: str | int) -> list[dict[str, Any]]:
    """[IP:][HOST:]CONTAINER[/PROTOCOL], with ranges."""
    *hosts, target = str(given).rsplit(":", 2)
    where = {"host_ip": hosts[0].strip("[]")} if len(hosts) > 1 and hosts[0] else {}
    return [{**port, **where} for port in _ports(given, hosts, target)]


def _ports(given: str | int, hosts: list[str], target: str) -> list[dict[str, Any]]:
    target, _, protocol = target.partition("/")
    protocol = protocol.lower() or "tcp"
    if protocol not in PROTOCOLS:
        raise ComposeError(f"{excerpt(protocol)!r} is not tcp, udp or sctp")
    first, last = _port_range(target, given)
    published = hosts[-1] if hosts else ""
    if not published:
        return [{"target": port, "protocol": protocol} for port in range(first, last + 1)]
    low, high = _port_range(published, given)
    if first == last:  # one port under several: each is published
        return [_port(first, port, protocol) for port in range(low, high + 1)]
    if high - low != last - first:
        raise ComposeError(f"the ranges of {excerpt(str(given))!r} are not of one length")
    return [_port(port, low + port - first, protocol) for port in range(first, last + 1)]


def _port(target: int, published: int, protocol: str) -> dict[str, Any]:
    return {"target": target, "published": published, "protocol": protocol}


def _port_range(text: str, given: str | int) -> tuple[int, int]:
    found = _RANGE.fullmatch(text)
    first = int(found[1]) if found else 0
    last = int(found[2] or first) if found else 0
    if not 0 < first <= last <= MAX_PORT:
        raise ComposeError(f"{excerpt(str(given))!r} is not [[IP:]HOST:]CONTAINER[/PROTOCOL]")
    return first, last


def parse_volume(text: str) -> dict[str, Any]:
    """Parse [SOURCE:]TARGET[:OPTIONS]. A source is a path to bind, or else a volume's name."""
    parts = _split_paths(text)
    if not 0 < len(parts) <= 3 or not all(parts):  # noqa: PLR2004 - as its form says
        raise ComposeError(f"{excerpt(text)!r} is not [SOURCE:]TARGET[:OPTIONS]")
    if len(parts) == 1:
        return {"type": "volume", "target": parts[0]}
    source, target, *options = parts
    found = {"type": "bind" if is_path(source) else "volume", "source": source, "target": target}
    for option in options[0].split(",") if options else ():
        _set_option(found, option)
    return found


def _split_paths(text: str) -> list[str]:
    """Split at colons, except the one of a Windows drive."""
    parts: list[str] = []
    for part in text.split(":"):
        if parts and re.fullmatch("[a-zA-Z]", parts[-1]) and part[:1] in ("\\", "/"):
            parts[-1] += f":{part}"
        else:
            parts.append(part)
    return parts


def is_path(source: str) -> bool:
    """Whether a volume's source is a path, of this system or of Windows."""
    return source[:1] in (".", "/", "~") or source.startswith("\\\\") or bool(_DRIVE.match(source))


def _set_option(found: dict[str, Any], option: str) -> None:
    if option in ("ro", "rw"):
        found["read_only"] = option == "ro"
    elif option == "nocopy":
        found["volume"] = {"nocopy": True}
    elif option in PROPAGATIONS:
        found.setdefault("bind", {})["propagation"] = option
    elif option in ("z", "Z"):
        found.setdefault("bind", {})["selinux"] = option
    elif option in CONSISTENCIES:
        found["consistency"] = option
    else:
        raise ComposeError(f"{excerpt(option)!r} is not a volume option")


def parse_reference(text: str) -> dict[str, Any]:
    """The short form of a secret or config: its name."""
    return {"source": text}


def parse_hosts(value: Any) -> list[str]:
    """HOST:IP entries from a mapping or a list, in order; [::1] loses its brackets."""
    pairs = [f"{host}:{ip}" for host, ip in value.items()] if isinstance(value, dict) else value
    return [_host(text) for text in pairs]


def _host(text: str) -> str:
    host, sign, address = text.partition("=") if "=" in text else text.partition(":")
    if not (host and sign and address) or re.search(r"[\s=]", address):
        raise ComposeError(f"{excerpt(text)!r} is not HOST:IP")
    if address.startswith("[") and address.endswith("]"):
        address = address[1:-1]
    return f"{host}:{address}"


def parse_cpus(value: str | float) -> str:
    """A number of CPU cores as text, with nine decimal places at most."""
    text = str(value)
    if not re.fullmatch(r"(?=.)[0-9]{0,9}(?:\.[0-9]{1,9}0*)?", text, re.ASCII):
        raise ComposeError(f"{excerpt(text)!r} is not a number of cores such as 0.5")
    return text

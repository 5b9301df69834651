"""Validate and normalize node options, for the flags and for NodeConfig alike.

Each check raises ValueError. None of them reads a file, which may be gone at a later start.
"""

import ipaddress
import os
import re
import socket
from collections.abc import Callable, Mapping
from pathlib import Path
from typing import Any, Final

from swarmd.text import is_unicode

DEFAULT_POOL: Final = ipaddress.IPv4Network("10.0.0.0/8")
CHOICES: Final = {
    "availability": ("active", "pause", "drain"),
    "exec": ("enabled", "disabled"),
    "log_format": ("text", "json"),
    "log_level": ("debug", "info", "warn", "warning", "error", "fatal", "panic"),
    "networks": ("auto", "off"),
    "store": ("auto", "sqlite", "etcd"),
}
RANGES: Final[Mapping[str, tuple[int, int | None]]] = {
    "data_path_port": (1024, 49151),
    "default_addr_pool_mask_length": (1, 29),
    "election_tick": (0, 6 * 3600),  # its default can be six heartbeats
    "heartbeat_tick": (0, 3600),
    "max_retained_log_bytes": (0, None),
    "quota_backend_bytes": (16 << 20, None),
}
_MAX_PORT: Final = 65535


def address(text: str) -> str:
    """Check Go's HOST:PORT format, in which an empty host means all addresses."""
    match = re.fullmatch(r"(?P<host>\[[0-9a-fA-F:]+\]|[^:\[\]]*):(?P<port>\d{1,5})", text)
    if match is None or int(match["port"]) > _MAX_PORT:
        raise ValueError(f"{text!r} is not HOST:PORT, such as 0.0.0.0:4242")
    return text


def _directory(text: str) -> Path:
    if not text:
        raise ValueError("an empty path cannot be a directory")
    return Path(text).absolute()


def _socket_path(text: str) -> Path:
    if not (text := text.removeprefix("unix://")):
        raise ValueError("an empty path cannot be a socket")
    if "," in Path(text).name:
        raise ValueError(f"{text}: the name of this socket cannot have a comma")
    return Path(text).absolute()


def _subnet(text: str) -> str:
    try:
        return str(ipaddress.IPv4Network(text))
    except ValueError as error:
        raise ValueError(
            f"{text!r} is not an IPv4 subnet, such as 10.10.0.0/16: {error}"
        ) from error


def _hostname(text: str) -> str:
    """Use the system's hostname if the value is empty, as SwarmKit does."""
    if re.search(r"[\x00-\x1f\x7f]", text.strip()):
        raise ValueError(f"{text!r} contains a control character")
    return text.strip() or socket.gethostname()


def _optional_address(text: str) -> str:
    return address(text) if text and not text.isdecimal() else text  # a port alone is enough


def _advertised_address(text: str) -> str:
    is_ipv6 = re.fullmatch(r"([0-9a-fA-F]*:){2,7}[0-9a-fA-F.]*(%\w+)?", text)
    if text and not (is_ipv6 or re.fullmatch(r"(\[[\w:.%]+\]|[\w.-]+)(:\d{1,5})?", text)):
        raise ValueError(f"{text!r} is not HOST or HOST:PORT")
    return text


def _data_path_address(text: str) -> str:
    try:
        parsed = ipaddress.ip_address(text)
    except ValueError:
        if not text or re.fullmatch(r"(?![\d.]+$)[\w.-]{1,15}", text):
            return text
        raise ValueError(f"{text!r} is not an IP address or an interface name") from None
    if parsed.is_unspecified or parsed.is_loopback or parsed.is_multicast:
        raise ValueError(f"other nodes cannot send traffic to {text}")
    return str(parsed)


def _label(text: str) -> str:
    if not re.fullmatch(r"[^\s=]+(=\S*)?", text):
        raise ValueError(f"{text!r} is not key=value without spaces")
    return text


def _plugin(text: str) -> str:
    name, _, path = text.partition("=")
    path = path.removeprefix("unix://")
    if not (re.fullmatch(r"[A-Za-z0-9]([A-Za-z0-9._-]*[A-Za-z0-9])?", name) and path):
        raise ValueError(f"{text!r} is not NAME=/path/to/plugin.sock")
    return f"{name}={Path(path).absolute()}"


def _engine_api_address(text: str) -> str:
    if text == "none":
        return text
    if text.startswith("tcp://"):
        host, _, port = text.removeprefix("tcp://").rpartition(":")
        if not (host and port.isdecimal()):
            raise ValueError(f"{text} is not an address such as tcp://0.0.0.0:2376")
        return text
    path = text.removeprefix("unix://")
    if not path or "://" in path:
        raise ValueError(f"{text!r} is not a socket path or tcp://HOST:PORT")
    return f"unix://{Path(path).absolute()}"


TEXT_CHECKS: Final[Mapping[str, Callable[[str], Any]]] = {
    "advertise_remote_api": _advertised_address,
    "csi_plugin": _plugin,
    "data_path_addr": _data_path_address,
    "default_addr_pool": _subnet,
    "hostname": _hostname,
    "join_addr": lambda text: text and address(text),
    "label": _label,
    "listen_control_api": _socket_path,
    "listen_debug": _optional_address,
    "listen_engine_api": _engine_api_address,
    "listen_metrics": _optional_address,
    "listen_remote_api": address,
    "state_dir": _directory,
}
"""The check of an option's value, or of each entry of its list."""


def convert(name: str, value: Any, default: Any) -> Any:
    """Return the value of an option in the type of its default."""
    if value is None:
        return _hostname("") if name == "hostname" else default
    if isinstance(default, tuple):
        entries = value if isinstance(value, list | tuple | set | frozenset) else [value]
        return tuple(_convert_text(name, entry, "") for entry in entries)
    if isinstance(default, bool):
        if value not in (True, False):
            raise ValueError(f"{value!r} is neither True nor False")
        return bool(value)
    if name in RANGES:
        return _convert_number(name, value, default)
    return _convert_text(name, value, default)


def _convert_number(name: str, value: Any, default: float) -> float:
    number, (low, high) = float(str(value)), RANGES[name]
    if number != default and not low <= number <= (high or number):
        maximum = f" and at most {high}" if high else ""
        raise ValueError(f"{value!r} must be at least {low}{maximum}")
    if name.endswith("_tick") and not number:
        raise ValueError(f"{value!r} must be more than 0")
    if isinstance(default, int) and not number.is_integer():
        raise ValueError(f"{value!r} is not a whole number")
    return type(default)(number)


def _convert_text(name: str, value: Any, default: Any) -> Any:
    if not isinstance(value, str | os.PathLike):
        raise ValueError(f"expected text, but got {type(value).__name__}")  # noqa: TRY004
    text = os.fsdecode(value)
    if not (is_unicode(text) or isinstance(default, Path)):
        raise ValueError(f"{text!r} is not UTF-8 text")
    if (choices := CHOICES.get(name)) and text != default:
        if text.lower() not in choices:
            raise ValueError(f"{text!r} is not one of {', '.join(choices)}")
        return default if text.lower() == choices[0] and not default else text.lower()
    return TEXT_CHECKS.get(name, str)(text)


def check_combination(values: Mapping[str, Any], title: Callable[[str], str]) -> None:
    """Check options that depend on each other. `title` returns an option's name for errors."""
    if not values["election_tick"] > values["heartbeat_tick"]:
        raise ValueError(f"{title('election_tick')} must be more than {title('heartbeat_tick')}")
    if bool(values["root_ca_cert"]) != bool(values["root_ca_key"]):
        raise ValueError(
            f"{title('root_ca_cert')} and {title('root_ca_key')} must be used together"
        )
    plugins = [text.partition("=")[0] for text in values["csi_plugin"]]
    if repeated := [name for name in plugins if plugins.count(name) > 1]:
        raise ValueError(f"{title('csi_plugin')}: plugin {repeated[0]} is given twice")
    length, mask = values["default_addr_pool_mask_length"], title("default_addr_pool_mask_length")
    pools = list(map(ipaddress.IPv4Network, values["default_addr_pool"]))
    for pool in pools:
        subject = f"{title('default_addr_pool')} {pool}"
        if pool.prefixlen > (length or 24):
            raise ValueError(
                f"{subject} is smaller than one subnet (/{length or 24}, set by {mask})"
            )
        if any(pool != other and pool.overlaps(other) for other in pools):
            raise ValueError(f"{subject} overlaps with another pool")
    if not pools and length and length < DEFAULT_POOL.prefixlen:
        raise ValueError(f"{mask} {length} is too short: the pool is {DEFAULT_POOL}")

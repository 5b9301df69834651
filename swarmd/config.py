"""The configuration of a node, and the checks that the flags and NodeConfig share.

Each check raises ValueError. None of them reads a file, which may be gone at a later start.
"""

import ipaddress
import json
import os
import re
import socket
from collections.abc import Callable, Mapping
from dataclasses import asdict, dataclass, field, fields
from pathlib import Path
from typing import Any, Final

from swarmd.common.text import is_unicode
from swarmd.errors import InvalidOptionError
from swarmd.state import locations

DEFAULT_STATE_DIR: Final = Path(locations.SYSTEM.state_dir)
DEFAULT_CONTROL_SOCKET: Final = Path(locations.SYSTEM.socket)
ENGINE_API_SOCKET: Final = "swarmd-docker.sock"  # in the directory of the control socket
ENGINE_API_TLS_FILES: Final = ("ca.pem", "cert.pem", "key.pem")
DEFAULT_POOL: Final = ipaddress.IPv4Network("10.0.0.0/8")
DEFAULT_REMOTE_API: Final = "0.0.0.0:4242"
DEFAULT_DATA_PATH_PORT: Final = 4789
LIST_OPTIONS: Final = frozenset(
    {
        "engine_addr",
        "csi_plugin",
        "external_ca",
        "label",
        "default_addr_pool",
        "listen_engine_api",
    }
)
DEFAULT_ELECTION_SECONDS: Final = 3.0
"""A Raft message can wait for one fsync at each end, and either may take a second."""
DEFAULT_QUOTA_BYTES: Final = 8 << 30
DEFAULT_RETAINED_LOG_BYTES: Final = 1 << 30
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


def flag_name(option: str) -> str:
    """Return the command-line flag for a NodeConfig field or a SWARMD_* variable."""
    return "--" + option.removeprefix("SWARMD_").lower().replace("_", "-")


def user_socket(path: Path | str) -> Path:
    """Return the socket on which users with a role get the API that `path` serves to admins."""
    path = Path(path)
    return path.parent / f"{path.stem}-users{path.suffix}"


def engine_api_sockets(config: "NodeConfig") -> list[Path]:
    """Return the paths of the Engine API's Unix sockets."""
    default = str(config.listen_control_api.with_name(ENGINE_API_SOCKET))
    return [
        Path(address.removeprefix("unix://"))
        for address in config.listen_engine_api or (default,)
        if address != "none" and not address.startswith("tcp://")
    ]


@dataclass(frozen=True, slots=True, kw_only=True)
class NodeConfig:
    """The options of `swarmd run`. Fields are named after the flags, and ticks are in seconds.

    Values are converted and checked like those of the flags. An invalid one raises ValueError.
    """

    hostname: str = field(default_factory=socket.gethostname)
    state_dir: Path = DEFAULT_STATE_DIR
    log_level: str = "info"
    log_format: str = "text"
    listen_control_api: Path = DEFAULT_CONTROL_SOCKET
    control_group: str = ""
    listen_engine_api: tuple[str, ...] = ()
    engine_api_tls: str = ""
    listen_remote_api: str = DEFAULT_REMOTE_API
    advertise_remote_api: str = ""
    listen_metrics: str = ""
    listen_debug: str = ""
    join_addr: str = ""
    join_token: str = field(default="", repr=False)
    availability: str = "active"
    label: tuple[str, ...] = ()
    engine_addr: tuple[str, ...] = ()
    csi_plugin: tuple[str, ...] = ()
    generic_node_resources: str = ""
    max_retained_log_bytes: int = DEFAULT_RETAINED_LOG_BYTES
    force_new_cluster: bool = False
    store: str = "auto"
    quota_backend_bytes: int = DEFAULT_QUOTA_BYTES
    heartbeat_tick: float = 0.1
    election_tick: float = DEFAULT_ELECTION_SECONDS
    external_ca: tuple[str, ...] = ()
    root_ca_cert: str = ""
    root_ca_key: str = ""
    default_addr_pool: tuple[str, ...] = ()
    default_addr_pool_mask_length: int = 0
    data_path_addr: str = ""
    data_path_port: int = 0
    networks: str = ""
    exec: str = ""  # "disabled", or empty for the default
    autolock: bool = False
    unlock_key: str = field(default="", repr=False)

    def __post_init__(self) -> None:
        values = {}
        for item in fields(self):
            value = getattr(self, item.name)
            try:
                default = "" if item.name == "hostname" else item.default
                values[item.name] = _convert(item.name, value, default)
            except ValueError as error:
                raise InvalidOptionError(item.name, str(error)) from error
            object.__setattr__(self, item.name, values[item.name])
        check_combination(values, str)

    def public_options(self) -> dict[str, Any]:
        """Return the options as JSON values, without the join token and the unlock key."""
        options = {item.name: getattr(self, item.name) for item in fields(self) if item.repr}
        return dict(json.loads(json.dumps(options, default=str)))

    def to_json(self) -> str:
        """Serialize the options for a subprocess. Never log the result: it may contain secrets."""
        return json.dumps(asdict(self), default=str)

    @classmethod
    def from_json(cls, text: str) -> "NodeConfig":
        """Parse the output of `to_json`, of this or an adjacent version.

        Raise ValueError or TypeError for invalid input.
        """
        options: dict[str, Any] = json.loads(text)
        if not isinstance(options, dict):
            raise TypeError(options)
        kind = OnDemandConfig if options.get("listen_remote_api", "") is None else cls
        return kind(
            **{item.name: options[item.name] for item in fields(cls) if item.name in options}
        )


class OnDemandConfig(NodeConfig):
    """The options of a command without a listen address for the remote port.

    The manager listens on loopback until the port is needed, and then on `listen_remote_api`. In
    JSON, that option is null, which 0.8.0 reads as its default.
    """

    def public_options(self) -> dict[str, Any]:
        return super().public_options() | {"listen_remote_api": None}

    def to_json(self) -> str:
        return json.dumps(json.loads(super().to_json()) | {"listen_remote_api": None})


def _address(text: str) -> str:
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
    return _address(text) if text and not text.isdecimal() else text  # a port alone is enough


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
    "join_addr": lambda text: text and _address(text),
    "label": _label,
    "listen_control_api": _socket_path,
    "listen_debug": _optional_address,
    "listen_engine_api": _engine_api_address,
    "listen_metrics": _optional_address,
    "listen_remote_api": _address,
    "state_dir": _directory,
}
"""The check of an option's value, or of each entry of its list."""


def _convert(name: str, value: Any, default: Any) -> Any:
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

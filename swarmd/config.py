"""The configuration of a node."""

import json
import socket
from dataclasses import asdict, dataclass, field, fields
from pathlib import Path
from typing import Any, Final, Self

from swarmd import config_checks, locations
from swarmd.errors import InvalidOptionError

DEFAULT_STATE_DIR: Final = Path(locations.SYSTEM.state_dir)
DEFAULT_CONTROL_SOCKET: Final = Path(locations.SYSTEM.socket)
ENGINE_API_SOCKET: Final = "swarmd-docker.sock"  # in the directory of the control socket
ENGINE_API_TLS_FILES: Final = ("ca.pem", "cert.pem", "key.pem")
DEFAULT_POOL: Final = config_checks.DEFAULT_POOL
DEFAULT_REMOTE_API: Final = "0.0.0.0:4242"
DEFAULT_DATA_PATH_PORT: Final = 4789
_ADDED_AFTER_0_1: Final = (
    "control_group",
    "default_addr_pool",
    "default_addr_pool_mask_length",
    "data_path_addr",
    "data_path_port",
    "listen_engine_api",
    "engine_api_tls",
    "networks",
    "exec",
)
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
                values[item.name] = config_checks.convert(item.name, value, default)
            except ValueError as error:
                raise InvalidOptionError(item.name, str(error)) from error
            object.__setattr__(self, item.name, values[item.name])
        config_checks.check_combination(values, str)

    def public_options(self) -> dict[str, Any]:
        """Return the options as JSON values, without the join token and the unlock key."""
        options = {item.name: getattr(self, item.name) for item in fields(self) if item.repr}
        return dict(json.loads(json.dumps(options, default=str)))

    def to_json(self) -> str:
        """Serialize the options for a subprocess. Never log the result: it may contain secrets.

        After a downgrade, a 0.1.0 subprocess rejects unknown options, so newer options are only
        included if they are set.
        """
        options = asdict(self)
        for name in _ADDED_AFTER_0_1:
            if not options[name]:
                del options[name]
        if self.max_retained_log_bytes == DEFAULT_RETAINED_LOG_BYTES:
            del options["max_retained_log_bytes"]
        return json.dumps(options, default=str)

    @classmethod
    def from_json(cls, text: str) -> Self:
        """Parse the output of any release's `to_json`, using defaults for missing options.

        Raise ValueError or TypeError for invalid input.
        """
        options: dict[str, Any] = json.loads(text)
        if not isinstance(options, dict):
            raise TypeError(options)
        return cls(
            **{item.name: options[item.name] for item in fields(cls) if item.name in options}
        )

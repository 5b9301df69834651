"""The node options, with the same flag names as SwarmKit's swarmd.

Each option can be set by a flag, a `SWARMD_*` variable or a key in the TOML configuration file, in
that order of precedence. A key is the flag without the leading dashes, such as `state-dir`.
"""

import difflib
import ipaddress
import os
import re
import socket
from collections.abc import Callable, Mapping
from dataclasses import replace
from pathlib import Path
from typing import Any, Final

import click
from click.core import ParameterSource

from swarmd.cli.settings_file import SettingsFileError, check, read_settings, unknown_keys
from swarmd.config import (
    DEFAULT_CONTROL_SOCKET,
    DEFAULT_ELECTION_SECONDS,
    DEFAULT_POOL,
    DEFAULT_QUOTA_BYTES,
    DEFAULT_REMOTE_API,
    DEFAULT_RETAINED_LOG_BYTES,
    DEFAULT_STATE_DIR,
    LIST_OPTIONS,
    NodeConfig,
    flag_name,
)
from swarmd.errors import InvalidArgumentError
from swarmd.logs import LEVELS, fields, get_logger
from swarmd.node.listeners import NONE, TCP
from swarmd.security import unlock_key
from swarmd.state.state_dir import StateDir
from swarmd.text import NotTextError, bare, decode, is_unicode

log = get_logger(__name__)
DEFAULT_CONFIG: Final = Path("/etc/swarmd/swarmd.toml")

_HEARTBEATS_TO_ELECT: Final = 6
_MIN_QUOTA_BYTES: Final = 16 << 20
_EXPLICIT: Final = (ParameterSource.COMMANDLINE, ParameterSource.ENVIRONMENT)
_LENIENT_COMMANDS: Final = frozenset({"status", "stop", "logs"})  # only warn about unknown keys
_MAX_PREFIX_LENGTH: Final = 29
_OTHER_VARIABLES: Final = ("SWARMD_QUICKSTART", "SWARMD_SUPERVISOR", "SWARMD_TASK_", "SWARMD_TEST_")
_MAX_TOKEN_BYTES: Final = 4096
COMMAND_FOLLOWS: Final = "swarmd.command_follows"
"""The `Context.meta` key that is True if the first argument is a subcommand."""

RELOADABLE: Final = frozenset({"log_level"})
"""The options that `swarmd reload` can change in a running node."""

Command = Callable[..., Any]


class Address(click.ParamType[str]):
    """An address in Go's HOST:PORT format. An empty host means all addresses."""

    name = "host:port"

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> str:
        match = re.fullmatch(r"(?P<host>\[[0-9a-fA-F:]+\]|[^:\[\]]*):(?P<port>\d{1,5})", str(value))
        if match is None or int(match["port"]) > 65535:  # noqa: PLR2004 - the highest port
            self.fail(f"{value!r} is not HOST:PORT, such as 0.0.0.0:4242", param, ctx)
        return str(value)


class Socket(click.ParamType[Path]):
    """The path of a Unix socket, with an optional unix:// prefix."""

    name = "path"

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> Path:
        text = str(value).removeprefix("unix://")
        if not text:
            self.fail("an empty path cannot be a socket", param, ctx)
        if "," in Path(text).name:
            self.fail(f"{text}: the name of this socket cannot have a comma", param, ctx)
        return Path(text).absolute()


class Directory(click.ParamType[Path]):
    """A directory that does not have to exist, converted to an absolute path."""

    name = "directory"

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> Path:
        if not str(value):
            self.fail("an empty path cannot be a directory", param, ctx)
        return Path(value).absolute()


class Subnet(click.ParamType[str]):
    """An IPv4 subnet in CIDR notation."""

    name = "cidr"

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> str:
        try:
            return str(ipaddress.IPv4Network(value))
        except ValueError as error:
            self.fail(f"{value!r} is not an IPv4 subnet, such as 10.10.0.0/16: {error}", param, ctx)


def _read_config(ctx: click.Context, _: click.Parameter, value: Path | None) -> Path | None:
    if ctx.meta.get(COMMAND_FOLLOWS) and isinstance(ctx.command, click.Group):
        return value  # the subcommand reads the file
    path = value or _default_config()
    if path is None:
        return None
    settings = read_settings(path)
    if unknown := unknown_keys(settings):
        problem = f"no option is named {', '.join(map(repr, unknown))}"
        if ctx.command.name not in _LENIENT_COMMANDS:
            raise SettingsFileError(path, problem)
        click.echo(f"Warning: {path}: {problem}", err=True)
    ctx.default_map = check(path, ctx, settings)
    return path


def _default_config() -> Path | None:
    """Return the default configuration file if it exists and is readable."""
    try:
        with DEFAULT_CONFIG.open("rb"):
            return DEFAULT_CONFIG
    except PermissionError:
        click.echo(f"ignored {DEFAULT_CONFIG}, which this user may not read", err=True)
        return None
    except OSError:
        return None


def _check_hostname(ctx: click.Context, param: click.Parameter, value: str) -> str:
    """Use the system's hostname if the value is empty, as SwarmKit does."""
    if re.search(r"[\x00-\x1f\x7f]", value.strip()):
        raise click.BadParameter(f"{value!r} contains a control character", ctx, param)
    return value.strip() or socket.gethostname()


def _check_optional_address(ctx: click.Context, param: click.Parameter, value: str) -> str:
    if value and not value.isdecimal():  # a port alone listens on every address
        Address().convert(value, param, ctx)
    return value


def _check_advertised_address(ctx: click.Context, param: click.Parameter, value: str) -> str:
    if not value or re.fullmatch(r"([0-9a-fA-F]*:){2,7}[0-9a-fA-F.]*(%\w+)?", value):
        return value  # unset, or an IPv6 address without a port
    if not re.fullmatch(r"(\[[\w:.%]+\]|[\w.-]+)(:\d{1,5})?", value):
        raise click.BadParameter(f"{value!r} is not HOST or HOST:PORT", ctx, param)
    return value


def _check_data_path_address(ctx: click.Context, param: click.Parameter, value: str) -> str:
    try:
        address = ipaddress.ip_address(value)
    except ValueError:
        if not value or re.fullmatch(r"(?![\d.]+$)[\w.-]{1,15}", value):
            return value
        raise click.BadParameter(
            f"{value!r} is not an IP address or an interface name", ctx, param
        ) from None
    if address.is_unspecified or address.is_loopback or address.is_multicast:
        raise click.BadParameter(f"other nodes cannot send traffic to {value}", ctx, param)
    return str(address)


def _check_labels(
    ctx: click.Context, param: click.Parameter, value: tuple[str, ...]
) -> tuple[str, ...]:
    for label in value:
        if not re.fullmatch(r"[^\s=]+(=\S*)?", label):
            raise click.BadParameter(f"{label!r} is not key=value without spaces", ctx, param)
    return value


def _check_plugins(
    ctx: click.Context, param: click.Parameter, value: tuple[str, ...]
) -> tuple[str, ...]:
    """Validate NAME=PATH entries, reject duplicate names, and make the paths absolute."""
    plugins: dict[str, str] = {}
    for text in value:
        name, _, path = text.partition("=")
        path = path.removeprefix("unix://")
        if not (re.fullmatch(r"[A-Za-z0-9]([A-Za-z0-9._-]*[A-Za-z0-9])?", name) and path):
            raise click.BadParameter(f"{text!r} is not NAME=/path/to/plugin.sock", ctx, param)
        if name in plugins:
            raise click.BadParameter(f"plugin {name} is given twice", ctx, param)
        plugins[name] = str(Path(path).absolute())
    return tuple(f"{name}={path}" for name, path in plugins.items())


def _check_engine_api_addresses(
    ctx: click.Context, param: click.Parameter, value: tuple[str, ...]
) -> tuple[str, ...]:
    return tuple(_check_engine_api_address(ctx, param, address) for address in value)


def _check_engine_api_address(ctx: click.Context, param: click.Parameter, text: str) -> str:
    """Validate an Engine API address, and make a socket path absolute."""
    if text == NONE:
        return text
    if text.startswith(TCP):
        host, _, port = text.removeprefix(TCP).rpartition(":")
        if not (host and port.isdecimal()):
            raise click.BadParameter(
                f"{text} is not an address such as tcp://0.0.0.0:2376", ctx, param
            )
        return text
    path = text.removeprefix("unix://")
    if not path or "://" in path:
        raise click.BadParameter(f"{text!r} is not a socket path or tcp://HOST:PORT", ctx, param)
    return f"unix://{Path(path).absolute()}"


def _check_tls_directory(ctx: click.Context, param: click.Parameter, value: str) -> str:
    """Resolve the path, but keep an empty one from becoming the working directory."""
    directory = click.Path(exists=True, file_okay=False, resolve_path=True)
    return str(directory.convert(value, param, ctx)) if value else ""


def _option(*names: str, **settings: Any) -> Callable[[Command], Command]:
    long = next(name for name in names if name.startswith("--"))
    variable = "SWARMD_" + long.removeprefix("--").replace("-", "_").upper()
    return click.option(*names, envvar=variable, show_envvar=True, **settings)


CONFIG_OPTION: Final = _option(
    "--config",
    type=click.Path(dir_okay=False, path_type=Path),
    callback=_read_config,
    is_eager=True,
    help=f"Read options from this TOML file (default: {DEFAULT_CONFIG}, if it exists).",
)
STATE_DIR_OPTION: Final = _option(
    "--state-dir",
    "-d",
    type=Directory(),
    default=DEFAULT_STATE_DIR,
    show_default=True,
    help="State directory.",
)

_NODE_OPTIONS: Final = (
    CONFIG_OPTION,
    STATE_DIR_OPTION,
    _option(
        "--log-level",
        "-l",
        type=click.Choice(tuple(LEVELS), case_sensitive=False),
        default="info",
        show_default=True,
        help="Log level.",
    ),
    _option(
        "--log-format",
        type=click.Choice(("text", "json")),
        default="text",
        show_default=True,
        help="Log format: text with key=value pairs, or one JSON object per line.",
    ),
    _option(
        "--hostname", default="", callback=_check_hostname, help="Override the node's host name."
    ),
    _option(
        "--listen-control-api",
        type=Socket(),
        default=DEFAULT_CONTROL_SOCKET,
        show_default=True,
        help="Unix socket of the control API.",
    ),
    _option(
        "--control-group",
        default="",
        help="Group that may use the control socket, which is equivalent to root access. Use root"
        " to allow no other users. Default: swarmd, if that group exists and root runs the node.",
    ),
    _option(
        "--listen-engine-api",
        multiple=True,
        callback=_check_engine_api_addresses,
        help="Address of the Docker Engine API: a Unix socket, tcp://HOST:PORT (requires"
        " --engine-api-tls), or none. Can be repeated. Default: swarmd-docker.sock next to the"
        " control socket, with the same permissions.",
    ),
    _option(
        "--engine-api-tls",
        callback=_check_tls_directory,
        metavar="DIRECTORY",
        default="",
        help="Directory with ca.pem, cert.pem and key.pem for serving the Engine API over TCP."
        " Any client with a certificate from that CA has full access.",
    ),
    _option(
        "--listen-remote-api",
        type=Address(),
        default=DEFAULT_REMOTE_API,
        show_default=True,
        help="Listen address for connections from other nodes. 0.0.0.0 includes IPv6.",
    ),
    _option(
        "--advertise-remote-api",
        callback=_check_advertised_address,
        default="",
        help="Address to advertise to other nodes, if it differs from the listen address.",
    ),
    _option(
        "--listen-metrics",
        default="",
        callback=_check_optional_address,
        help="Serve Prometheus metrics at HOST:PORT/metrics.",
    ),
    _option(
        "--listen-debug",
        default="",
        callback=_check_optional_address,
        help="Serve debug pages at HOST:PORT/debug/ (managers only).",
    ),
    _option(
        "--engine-addr",
        multiple=True,
        help="Engine that runs tasks: supervisor://, unix:///PATH or tcp://HOST:PORT. Can be"
        " repeated. Default: all engines found on this host.",
    ),
    _option(
        "--csi-plugin",
        multiple=True,
        callback=_check_plugins,
        help="CSI plugin for cluster volumes, as NAME=/path/to/plugin.sock. Can be repeated.",
    ),
    _option(
        "--generic-node-resources",
        default="",
        help='Generic resources that services can reserve, such as "fpga=2,gpu=UUID1,gpu=UUID2".',
    ),
    _option(
        "--max-retained-log-bytes",
        type=click.IntRange(min=0),
        default=DEFAULT_RETAINED_LOG_BYTES,
        show_default="1 GiB",
        help="Total size of the logs of removed tasks on this node, in bytes. 0 keeps none.",
    ),
    _option(
        "--label",
        multiple=True,
        callback=_check_labels,
        help="Engine label (KEY=VALUE) for constraints on engine.labels.KEY. Can be repeated.",
    ),
    _option("--join-addr", default="", help="Join the cluster of the manager at this address."),
    _option(
        "--join-token",
        default="",
        help="Join token. Other users can see it in the process list, so prefer --join-token-file.",
    ),
    _option(
        "--join-token-file",
        type=click.Path(dir_okay=False, allow_dash=True),
        help="Read the join token from this file (- for standard input).",
    ),
    _option(
        "--availability",
        type=click.Choice(("active", "pause", "drain"), case_sensitive=False),
        default="active",
        show_default=True,
        help="Initial availability of the node when it joins a cluster.",
    ),
    _option(
        "--force-new-cluster",
        is_flag=True,
        help="Recover from a lost quorum by making this node the only manager.",
    ),
    _option(
        "--heartbeat-tick",
        type=click.FloatRange(min=0, min_open=True, max=3_600),
        default=0.1,
        show_default=True,
        help="Seconds between Raft heartbeats among managers.",
    ),
    _option(
        "--election-tick",
        type=click.FloatRange(min=0, min_open=True, max=3_600),
        default=None,
        show_default="3, or six heartbeats if longer",
        help="Seconds without a leader before the managers start an election.",
    ),
    _option(
        "--store",
        type=click.Choice(("auto", "sqlite", "etcd")),
        default="auto",
        show_default=True,
        help="Store backend. auto starts with SQLite and migrates to etcd when a second manager"
        " joins.",
    ),
    _option(
        "--quota-backend-bytes",
        type=click.IntRange(min=_MIN_QUOTA_BYTES),
        default=DEFAULT_QUOTA_BYTES,
        show_default="8 GiB",
        help="Size quota of the etcd store, in bytes. Use the same value on all managers. At 90%"
        " of the quota, writes that grow the store are rejected.",
    ),
    _option("--external-ca", multiple=True, help="External CA: protocol=cfssl,url=URL."),
    _option(
        "--root-ca-cert",
        type=click.Path(exists=True, dir_okay=False, resolve_path=True),
        default=None,
        help="Root CA certificate (PEM) for a new cluster.",
    ),
    _option(
        "--root-ca-key",
        type=click.Path(exists=True, dir_okay=False, resolve_path=True),
        default=None,
        help="Unencrypted root CA key (PEM) for a new cluster.",
    ),
    _option(
        "--default-addr-pool",
        type=Subnet(),
        multiple=True,
        help="Address pool for the overlay subnets of a new cluster. Can be repeated."
        " Default: 10.0.0.0/8, or another range if a node is in that one.",
    ),
    _option(
        "--default-addr-pool-mask-length",
        type=click.IntRange(1, _MAX_PREFIX_LENGTH),
        default=None,
        show_default="24",
        help="Prefix length of the overlay subnets of a new cluster.",
    ),
    _option(
        "--data-path-addr",
        callback=_check_data_path_address,
        default="",
        help="IP address or interface for this node's overlay network traffic."
        " Default: the address from which it connects to the managers.",
    ),
    _option(
        "--data-path-port",
        type=click.IntRange(1024, 49151),
        default=None,
        show_default="4789",
        help="UDP port for the overlay network traffic of a new cluster.",
    ),
    _option(
        "--networks",
        type=click.Choice(("auto", "off"), case_sensitive=False),
        default="auto",
        show_default=True,
        help="Overlay networking on this node. auto enables it if the host supports it.",
    ),
    _option(
        "--exec",
        type=click.Choice(("enabled", "disabled"), case_sensitive=False),
        default="enabled",
        show_default=True,
        help="Whether swarmctl exec and swarmctl cp may access the tasks on this node.",
    ),
    _option(
        "--autolock",
        is_flag=True,
        help="Encrypt the manager keys of a new cluster with an unlock key.",
    ),
    _option("--unlock-key", default="", help="Unlock key of a locked manager."),
)


def node_options(command: Command) -> Command:
    """Add all node options to a Click command."""
    for option in reversed(_NODE_OPTIONS):
        command = option(command)
    return command


def node_config(values: Mapping[str, Any]) -> NodeConfig:
    """Build a NodeConfig from parsed options. Raise click.UsageError if they conflict."""
    heartbeat = values["heartbeat_tick"]
    election = values["election_tick"] or max(
        DEFAULT_ELECTION_SECONDS, round(_HEARTBEATS_TO_ELECT * heartbeat, 9)
    )
    if not election > heartbeat:  # also rejects NaN
        raise click.UsageError("--election-tick must be more than --heartbeat-tick.")
    _check_unlock_key(values["unlock_key"])
    root = {name: values[name] or "" for name in ("root_ca_cert", "root_ca_key")}
    if len(list(filter(None, root.values()))) == 1:
        raise click.UsageError("--root-ca-cert and --root-ca-key must be used together.")
    options = {name: values[name] for name in NodeConfig.__dataclass_fields__}
    options |= _network_settings(values)
    options |= {**root, "election_tick": election, "join_token": _join_token(values)}
    for name, value in options.items():
        if isinstance(value, str | tuple) and not is_unicode("".join(value)):
            raise click.UsageError(f"--{name.replace('_', '-')}: {value!r} is not UTF-8 text")
    options["exec"] = "" if values["exec"] == "enabled" else values["exec"]
    return NodeConfig(**options)


def _network_settings(values: Mapping[str, Any]) -> dict[str, Any]:
    """Validate the overlay options and convert them to NodeConfig fields, with 0 for unset."""
    length = values["default_addr_pool_mask_length"] or 0
    pools = [ipaddress.IPv4Network(pool) for pool in values["default_addr_pool"]]
    for pool in pools:
        if pool.prefixlen > (length or 24):
            raise click.UsageError(
                f"--default-addr-pool {pool} is smaller than one subnet"
                f" (/{length or 24}, set by --default-addr-pool-mask-length)."
            )
        if any(pool != other and pool.overlaps(other) for other in pools):
            raise click.UsageError(f"--default-addr-pool {pool} overlaps with another pool.")
    if not pools and 0 < length < DEFAULT_POOL.prefixlen:
        raise click.UsageError(
            f"--default-addr-pool-mask-length {length} is too short: the pool is {DEFAULT_POOL}."
        )
    return {
        "default_addr_pool": tuple(dict.fromkeys(map(str, pools))),
        "default_addr_pool_mask_length": length,
        "data_path_port": values["data_path_port"] or 0,
        "networks": "" if values["networks"] == "auto" else values["networks"],
    }


def _check_unlock_key(text: str) -> None:
    try:
        if text:
            unlock_key.parse(text)
    except InvalidArgumentError as error:
        raise click.UsageError(f"--unlock-key: {error}") from error


def _join_token(values: Mapping[str, Any]) -> str:
    """Validate the join options, and return the token from its flag or file."""
    address, token, path = (values[name] for name in ("join_addr", "join_token", "join_token_file"))
    if token and path:
        raise click.UsageError("--join-token and --join-token-file are mutually exclusive.")
    if path and (path == "-" or Path(path).exists() or not _is_member(values["state_dir"])):
        token = _read_token(path)
    if bool(address) != bool(token) and not (address and _is_member(values["state_dir"])):
        raise click.UsageError("--join-addr and a join token must be used together.")
    if address:
        Address().convert(address, None, None)
    return bare(str(token))


def _read_token(path: str) -> str:
    try:
        with click.open_file(path, "rb") as file:
            data = file.read(_MAX_TOKEN_BYTES + 1)
        if len(data) <= _MAX_TOKEN_BYTES:
            return decode(data)
    except (OSError, NotTextError) as error:
        raise click.UsageError(f"--join-token-file {path}: {error}") from error
    raise click.UsageError(f"--join-token-file {path}: the file is longer than any join token")


def _is_member(state_dir: Path) -> bool:
    """Return whether the node has a certificate, so that it can reconnect without a token."""
    return StateDir(state_dir).node_certificate.exists()


def with_live_changes(config: NodeConfig, ctx: click.Context) -> NodeConfig:
    """Reread the configuration file and apply its reloadable options.

    Flags and variables still take precedence. An invalid file raises click.ClickException.
    """
    path: Path | None = ctx.params["config"]
    settings = check(path, ctx, read_settings(path)) if path else {}
    previous = ctx.default_map or {}
    for key in unknown_keys(settings):
        log.warning("unknown configuration key", extra=fields(file=path, key=key))
    changes = {}
    for option in ctx.command.params:
        name = option.name or ""
        if settings.get(name) == previous.get(name):
            continue
        if name in RELOADABLE and not is_explicit(ctx, name):
            changes[name] = option.type_cast_value(ctx, settings.get(name, option.default))
        else:
            problem = "is overridden" if is_explicit(ctx, name) else "requires `swarmd restart`"
            log.warning("option not applied", extra=fields(reason=f"{flag_name(name)} {problem}"))
    return replace(config, **changes)


def is_explicit(ctx: click.Context, name: str) -> bool:
    """Return whether an option was set by a flag or an environment variable."""
    return ctx.get_parameter_source(name) in _EXPLICIT


def option_name(variable: str) -> str:
    """Return the name of the option that a SWARMD_* variable sets."""
    return variable.removeprefix("SWARMD_").lower()


def source_warnings(ctx: click.Context) -> list[str]:
    """Return warnings about unknown variables and misplaced configuration keys."""
    known = [
        option_name(param.envvar) for param in ctx.command.params if isinstance(param.envvar, str)
    ]
    warnings = []
    for variable in sorted(os.environ.keys() - without_options().keys()):
        name = option_name(variable)
        if (name not in known or not variable.isupper()) and not variable.startswith(
            _OTHER_VARIABLES
        ):
            similar = difflib.get_close_matches(name, known, n=1)
            hint = f"; did you mean SWARMD_{similar[0].upper()}?" if similar else ""
            warnings.append(f"ignoring unknown environment variable {variable}{hint}")
    settings, path = ctx.default_map or {}, ctx.params["config"]
    if settings.get("force_new_cluster"):
        warnings.append(f"force-new-cluster in {path} removes all other managers at every start")
    state_dir = ctx.params["state_dir"]
    from_variable = ctx.get_parameter_source("state_dir") is ParameterSource.ENVIRONMENT
    if from_variable and Path(settings.get("state_dir", state_dir)).absolute() != state_dir:
        warnings.append(f"SWARMD_STATE_DIR={state_dir} overrides state-dir in {path}")
    return warnings


def environment(ctx: click.Context) -> dict[str, str]:
    """Return the explicitly set options as SWARMD_* variables, with absolute paths."""
    variables: dict[str, str] = {}
    for option in ctx.command.params:
        name, variable = option.name or "", option.envvar
        if not isinstance(variable, str) or not is_explicit(ctx, name):
            continue
        value = ctx.params[name]
        if name == "unlock_key":
            raise click.UsageError("--unlock-key would be saved to disk; use `swarmd unlock`.")
        if name == "config":
            value = Path(value).absolute()
        variables[variable] = " ".join(value) if name in LIST_OPTIONS else str(value)
        if name in LIST_OPTIONS and variables[variable].split() != list(value):
            raise click.UsageError(f"{option.opts[0]} has a space: set it in the --config file")
    return variables


def without_options(variables: Mapping[str, str] | None = None) -> dict[str, str]:
    """Return the environment without any SWARMD_* variables."""
    variables = os.environ if variables is None else variables
    return {name: value for name, value in variables.items() if not name.startswith("SWARMD_")}

"""The node options, with the same flag names as SwarmKit's swarmd.

Each option can be set by a flag, a `SWARMD_*` variable or a key in the TOML configuration file, in
that order of precedence. A key is the flag without the leading dashes, such as `state-dir`.
"""

import difflib
import os
from collections.abc import Callable, Mapping
from dataclasses import replace
from pathlib import Path
from typing import Any, Final

import click
from click.core import ParameterSource

from swarmd.cli.node_selection import CONFIG_OPTION, STATE_DIR_OPTION, node_option
from swarmd.cli.settings_file import check, read_settings, unknown_keys
from swarmd.common.logs import fields, get_logger
from swarmd.common.text import NotTextError, bare, decode
from swarmd.config import (
    CHOICES,
    DEFAULT_CONTROL_SOCKET,
    DEFAULT_ELECTION_SECONDS,
    DEFAULT_QUOTA_BYTES,
    DEFAULT_REMOTE_API,
    DEFAULT_RETAINED_LOG_BYTES,
    LIST_OPTIONS,
    RANGES,
    TEXT_CHECKS,
    NodeConfig,
    OnDemandConfig,
    check_combination,
    flag_name,
)
from swarmd.errors import InvalidArgumentError, InvalidOptionError
from swarmd.security import unlock_key
from swarmd.state import locations
from swarmd.state.state_dir import StateDir

log = get_logger(__name__)

_HEARTBEATS_TO_ELECT: Final = 6
_EXPLICIT: Final = (ParameterSource.COMMANDLINE, ParameterSource.ENVIRONMENT)
_OTHER_VARIABLES: Final = ("SWARMD_QUICKSTART", "SWARMD_SUPERVISOR", "SWARMD_TASK_", "SWARMD_TEST_")
_MAX_TOKEN_BYTES: Final = 4096

RELOADABLE: Final = frozenset({"log_level"})
"""The options that `swarmd reload` can change in a running node."""

Command = Callable[..., Any]


class Checked(click.ParamType[Any]):
    """The type of an option in `TEXT_CHECKS`, or of one that is `like` it."""

    def __init__(self, name: str = "text", like: str = "") -> None:
        self.name = name
        self._like = like

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> Any:
        assert param is not None
        try:
            return TEXT_CHECKS[self._like or str(param.name)](str(value))
        except ValueError as error:
            self.fail(str(error), param, ctx)


def _check_tls_directory(ctx: click.Context, param: click.Parameter, value: str) -> str:
    """Resolve the path, but keep an empty one from becoming the working directory."""
    directory = click.Path(exists=True, file_okay=False, resolve_path=True)
    return str(directory.convert(value, param, ctx)) if value else ""


def _defaults() -> locations.Locations:
    """Return the defaults for the state directory, which Click has parsed by now."""
    ctx = click.get_current_context(silent=True)
    return locations.of_state_dir(ctx.params.get("state_dir") or "/" if ctx else "/")


def _default_remote_api() -> str | None:
    """Return a personal node's address, or None for a port that opens on demand."""
    if _defaults() is locations.SYSTEM:
        return None
    # Stored data: a node that was here before 0.6.0 has a socket option, and may have workers.
    source = click.get_current_context().get_parameter_source("listen_control_api")
    return locations.PERSONAL_REMOTE_API if source is ParameterSource.DEFAULT else None


_NODE_OPTIONS: Final = (
    CONFIG_OPTION,
    STATE_DIR_OPTION,
    node_option(
        "--log-level",
        "-l",
        type=click.Choice(CHOICES["log_level"], case_sensitive=False),
        default="info",
        show_default=True,
        help="Log level.",
    ),
    node_option(
        "--log-format",
        type=click.Choice(CHOICES["log_format"]),
        default="text",
        show_default=True,
        help="Log format: text with key=value pairs, or one JSON object per line.",
    ),
    node_option("--hostname", default="", type=Checked(), help="Override the node's host name."),
    node_option(
        "--listen-control-api",
        type=Checked("path"),
        default=lambda: _defaults().socket,
        show_default=f"{DEFAULT_CONTROL_SOCKET}, or in the state directory for a personal node",
        help="Unix socket of the control API.",
    ),
    node_option(
        "--control-group",
        default="",
        help="Group that may use the control socket, which is equivalent to root access. Use root"
        " to allow no other users. Default: swarmd, if that group exists and root runs the node.",
    ),
    node_option(
        "--listen-engine-api",
        multiple=True,
        type=Checked(),
        help="Address of the Docker Engine API: a Unix socket, tcp://HOST:PORT (requires"
        " --engine-api-tls), or none. Can be repeated. Default: swarmd-docker.sock next to the"
        " control socket, with the same permissions.",
    ),
    node_option(
        "--engine-api-tls",
        callback=_check_tls_directory,
        metavar="DIRECTORY",
        default="",
        help="Directory with ca.pem, cert.pem and key.pem for serving the Engine API over TCP."
        " Any client with a certificate from that CA has full access.",
    ),
    node_option(
        "--listen-remote-api",
        type=Checked("host:port"),
        default=_default_remote_api,
        show_default=f"127.0.0.1:4242 until a node is added, and then {DEFAULT_REMOTE_API}; a free"
        " loopback port for a personal node",
        help="Listen address for connections from other nodes. 0.0.0.0 includes IPv6.",
    ),
    node_option(
        "--advertise-remote-api",
        type=Checked(),
        default="",
        help="Address to advertise to other nodes, if it differs from the listen address.",
    ),
    node_option(
        "--listen-metrics",
        default="",
        type=Checked(),
        help="Serve Prometheus metrics at HOST:PORT/metrics.",
    ),
    node_option(
        "--listen-debug",
        default="",
        type=Checked(),
        help="Serve debug pages at HOST:PORT/debug/ (managers only).",
    ),
    node_option(
        "--engine-addr",
        multiple=True,
        help="Engine that runs tasks: supervisor://, unix:///PATH or tcp://HOST:PORT. Can be"
        " repeated. Default: all engines found on this host.",
    ),
    node_option(
        "--csi-plugin",
        multiple=True,
        type=Checked(),
        help="CSI plugin for cluster volumes, as NAME=/path/to/plugin.sock. Can be repeated.",
    ),
    node_option(
        "--generic-node-resources",
        default="",
        help='Generic resources that services can reserve, such as "fpga=2,gpu=UUID1,gpu=UUID2".',
    ),
    node_option(
        "--max-retained-log-bytes",
        type=click.IntRange(*RANGES["max_retained_log_bytes"]),
        default=DEFAULT_RETAINED_LOG_BYTES,
        show_default="1 GiB",
        help="Total size of the logs of removed tasks on this node, in bytes. 0 keeps none.",
    ),
    node_option(
        "--label",
        multiple=True,
        type=Checked(),
        help="Engine label (KEY=VALUE) for constraints on engine.labels.KEY. Can be repeated.",
    ),
    node_option("--join-addr", default="", help="Join the cluster of the manager at this address."),
    node_option(
        "--join-token",
        default="",
        help="Join token. Other users can see it in the process list, so prefer --join-token-file.",
    ),
    node_option(
        "--join-token-file",
        type=click.Path(dir_okay=False, allow_dash=True),
        help="Read the join token from this file (- for standard input).",
    ),
    node_option(
        "--availability",
        type=click.Choice(CHOICES["availability"], case_sensitive=False),
        default="active",
        show_default=True,
        help="Initial availability of the node when it joins a cluster.",
    ),
    node_option(
        "--force-new-cluster",
        is_flag=True,
        help="Recover from a lost quorum by making this node the only manager.",
    ),
    node_option(
        "--heartbeat-tick",
        type=click.FloatRange(*RANGES["heartbeat_tick"], min_open=True),
        default=0.1,
        show_default=True,
        help="Seconds between Raft heartbeats among managers.",
    ),
    node_option(
        "--election-tick",
        type=click.FloatRange(*RANGES["election_tick"], min_open=True),
        default=None,
        show_default="3, or six heartbeats if longer",
        help="Seconds without a leader before the managers start an election.",
    ),
    node_option(
        "--store",
        type=click.Choice(CHOICES["store"]),
        default="auto",
        show_default=True,
        help="Store backend. auto starts with SQLite and migrates to etcd when a second manager"
        " joins.",
    ),
    node_option(
        "--quota-backend-bytes",
        type=click.IntRange(*RANGES["quota_backend_bytes"]),
        default=DEFAULT_QUOTA_BYTES,
        show_default="8 GiB",
        help="Size quota of the etcd store, in bytes. Use the same value on all managers. At 90%"
        " of the quota, writes that grow the store are rejected.",
    ),
    node_option("--external-ca", multiple=True, help="External CA: protocol=cfssl,url=URL."),
    node_option(
        "--root-ca-cert",
        type=click.Path(exists=True, dir_okay=False, resolve_path=True),
        default=None,
        help="Root CA certificate (PEM) for a new cluster.",
    ),
    node_option(
        "--root-ca-key",
        type=click.Path(exists=True, dir_okay=False, resolve_path=True),
        default=None,
        help="Unencrypted root CA key (PEM) for a new cluster.",
    ),
    node_option(
        "--default-addr-pool",
        type=Checked("cidr"),
        multiple=True,
        help="Address pool for the overlay subnets of a new cluster. Can be repeated."
        " Default: 10.0.0.0/8, or another range if a node is in that one.",
    ),
    node_option(
        "--default-addr-pool-mask-length",
        type=click.IntRange(*RANGES["default_addr_pool_mask_length"]),
        default=None,
        show_default="24",
        help="Prefix length of the overlay subnets of a new cluster.",
    ),
    node_option(
        "--data-path-addr",
        type=Checked(),
        default="",
        help="IP address or interface for this node's overlay network traffic."
        " Default: the address from which it connects to the managers.",
    ),
    node_option(
        "--data-path-port",
        type=click.IntRange(*RANGES["data_path_port"]),
        default=None,
        show_default="4789",
        help="UDP port for the overlay network traffic of a new cluster.",
    ),
    node_option(
        "--networks",
        type=click.Choice(CHOICES["networks"], case_sensitive=False),
        default="auto",
        show_default=True,
        help="Overlay networking on this node. auto enables it if the host supports it.",
    ),
    node_option(
        "--exec",
        type=click.Choice(CHOICES["exec"], case_sensitive=False),
        default="enabled",
        show_default=True,
        help="Whether swarmctl exec and swarmctl cp may access the tasks on this node.",
    ),
    node_option(
        "--autolock",
        is_flag=True,
        help="Encrypt the manager keys of a new cluster with an unlock key.",
    ),
    node_option("--unlock-key", default="", help="Unlock key of a locked manager."),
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
    _check_unlock_key(values["unlock_key"])
    options = {name: values[name] for name in NodeConfig.__dataclass_fields__}
    options |= {"election_tick": election, "join_token": _join_token(values)}
    options["default_addr_pool"] = tuple(dict.fromkeys(values["default_addr_pool"]))
    try:
        check_combination(options, flag_name)
        return (NodeConfig if values["listen_remote_api"] else OnDemandConfig)(**options)
    except InvalidOptionError as error:
        raise click.UsageError(f"{flag_name(error.name)}: {error.reason}") from error
    except ValueError as error:
        raise click.UsageError(f"{error}.") from error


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


def not_overridden(ctx: click.Context, saved: Mapping[str, str]) -> dict[str, str]:
    """Return the saved options that neither a flag nor a variable overrides."""
    return {name: value for name, value in saved.items() if not is_explicit(ctx, option_name(name))}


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

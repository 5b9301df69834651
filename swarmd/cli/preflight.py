"""Resolve and validate the options of the next start before anything is stopped or deleted."""

import grp
import os
from collections.abc import Mapping
from typing import Any, Final
from urllib.parse import urlsplit

import click

from swarmd.cli import supervisord as sv
from swarmd.cli.join_settings import VARIABLES, JoinSettings, with_join_settings
from swarmd.cli.last_options import FORCE_NEW_CLUSTER, STATE_DIR, flags, last_options
from swarmd.cli.node_report import NodeReport
from swarmd.cli.options import node_config, node_options, option_name, without_options
from swarmd.cli.systemd import find_unit
from swarmd.config import DEFAULT_REMOTE_API, NodeConfig, flag_name
from swarmd.ctl.boot import node_sections
from swarmd.ctl.command_line.warning import warn
from swarmd.errors import CannotBootError, InvalidArgumentError
from swarmd.rpc.sockets import (
    TCP,
    bind_remote,
    bind_remote_api,
    check_tls,
    remote_api_address,
    split_host_port,
)
from swarmd.state import locations, supervisords
from swarmd.state.state_dir import MAX_SOCKET_PATH_BYTES, StateDir
from swarmd.system.etcd_program import find_etcd

_NOT_SAVED: Final = VARIABLES | {FORCE_NEW_CLUSTER, STATE_DIR}
_ENGINE_SCHEMES: Final = ("supervisor", "unix", "tcp")


@click.command("run")
@node_options
def _parser(**_: Any) -> None:
    """Parse the options of a node."""


def options_to_save(variables: Mapping[str, str]) -> dict[str, str]:
    """Return the variables without those that apply to a single start."""
    return {name: value for name, value in variables.items() if name not in _NOT_SAVED}


def parse_options(state_dir: StateDir, variables: Mapping[str, str]) -> click.Context:
    """Parse the variables and the configuration file as `swarmd run` would."""
    original = dict(os.environ)
    try:
        _set_environment({**without_options(), **variables, STATE_DIR: str(state_dir.root)})
        return _parser.make_context("swarmd run", [])
    finally:
        _set_environment(original)


def check_start(
    state_dir: StateDir, saved: Mapping[str, str], join: JoinSettings | None = None
) -> NodeConfig:
    """Validate a start with these saved options and return its configuration."""
    if saved:
        _check_accepts_options(state_dir, saved)
    sv.render(sv.shipped_conf().read_text(encoding="utf-8"), state_dir, saved)
    ctx = parse_options(state_dir, saved)
    config = node_config(with_join_settings(ctx, join))
    from_file = _file_options(ctx)
    for variable, value in saved.items():
        name = option_name(variable)
        flag, path = flag_name(name), ctx.params["config"]
        if not value and from_file.get(name):
            warn(f'{flag} "" does not override {path}: remove the key from that file')
        elif name in from_file and from_file[name] != ctx.params[name]:
            warn(f"{flag} overrides {path}; `swarmd start --forget-options` clears saved flags")
    check_values(config)
    return config


def _file_options(ctx: click.Context) -> dict[str, Any]:
    """Return the parsed values in the configuration file, including overridden ones."""
    settings = ctx.default_map or {}
    return {
        param.name: param.process_value(ctx, settings[param.name])
        for param in ctx.command.params
        if param.name in settings
    }


def check_listeners(config: NodeConfig, report: NodeReport, *, manager: bool) -> None:
    """Check that the TCP addresses can be bound once the running node has stopped."""
    running = report.facts.get("options", {}) if report.alive else {}
    if running and not running.get("listen_remote_api"):
        running = running | {"listen_remote_api": DEFAULT_REMOTE_API}
    in_use = _tcp_addresses(running, manager=True)
    own_ports = {split_host_port(address)[1] for address in in_use}
    remote = remote_api_address(config)
    options = config.public_options() | {"listen_remote_api": remote}
    for address in _tcp_addresses(options, manager=manager):
        host, _, port = address.rpartition(":")
        # If the running node's report is missing, any port may be its own.
        may_be_own = port in own_ports or (report.alive and not in_use)
        bind = bind_remote_api if address == remote else bind_remote
        try:
            bind(f"{host}:0" if may_be_own else address).close()
        except CannotBootError as error:
            reason = str(error).replace(f"{host}:0", address)
            raise click.ClickException(f"{reason}. Nothing was changed") from error


def supervisord_for_start(state_dir: StateDir, verb: str = "start") -> sv.Supervisord:
    """Return the supervisord that starts the node. Refuse one that swarmd cannot control."""
    supervisord = sv.find_supervisord(state_dir, NodeReport.read(state_dir).facts)
    if not (supervisord.is_managed(state_dir) or supervisord.is_responding()):
        removals = "; ".join(section.removal for section in node_sections.find(state_dir.root))
        raise click.ClickException(
            "swarmd runs under your own supervisord, which has a password or no Unix socket:"
            f" run `supervisorctl {verb} {supervisord.name.removeprefix('swarmd:')}`. To run"
            f" swarmd without it, {removals}"
        )
    return supervisord


def saved_options(state_dir: StateDir) -> dict[str, str]:
    """Return the options that a start saves again: none under the operator's own supervisord."""
    return last_options(state_dir) if uses_saved_options(state_dir) else {}


def uses_saved_options(state_dir: StateDir) -> bool:
    """Return False if the node runs under a supervisord that the operator configures."""
    supervisord = sv.find_supervisord(state_dir, NodeReport.read(state_dir).facts)
    if not supervisord.is_managed(state_dir):
        return False
    unit = find_unit(state_dir)
    return unit is None or unit.config.socket.resolve() == supervisord.socket_path.resolve()


def _check_accepts_options(state_dir: StateDir, saved: Mapping[str, str]) -> None:
    if not uses_saved_options(state_dir):
        raise click.UsageError(
            f"cannot apply {flags(saved)}: swarmd runs under your own supervisord. Set options"
            " in its [program:swarmd] section or in swarmd.toml."
        )


def _tcp_addresses(options: Mapping[str, Any], *, manager: bool) -> list[str]:
    names = ("listen_metrics", *(("listen_remote_api", "listen_debug") if manager else ()))
    engine_api = options.get("listen_engine_api", ())
    return [
        *(options[name] for name in names if options.get(name)),
        *(address.removeprefix(TCP) for address in engine_api if address.startswith(TCP)),
    ]


def check_values(config: NodeConfig) -> None:
    """Reject values that a subprocess of the node would only reject once it starts."""
    for address in config.engine_addr:
        if urlsplit(address).scheme not in _ENGINE_SCHEMES:
            expected = "supervisor://, unix:///PATH or tcp://HOST:PORT"
            raise click.ClickException(f"invalid --engine-addr {address}: expected {expected}")
        if urlsplit(address).scheme == "supervisor":
            supervisords.engine_url(address)
    if config.store == "etcd" and StateDir(config.state_dir).store.exists():
        find_etcd()
    for address in config.listen_engine_api:
        if address.startswith(TCP):
            check_tls(address, config.engine_api_tls)
    _check_socket_path(str(config.listen_control_api))
    _check_group(config.control_group)
    if text := config.generic_node_resources:
        from swarmd.rules.scheduling import resources  # noqa: PLC0415 - loads protobuf

        try:
            resources.parse(text)
        except InvalidArgumentError as error:
            raise click.ClickException(f"--generic-node-resources {text}: {error}") from error


def _check_socket_path(path: str) -> None:
    if len(os.fsencode(path)) > MAX_SOCKET_PATH_BYTES:
        limit = f"a socket path has at most {MAX_SOCKET_PATH_BYTES} bytes"
        if path == locations.personal().socket:
            limit += "; set XDG_STATE_HOME to a directory with a shorter path"
        raise click.ClickException(f"--listen-control-api {path}: {limit}")


def _check_group(group: str) -> None:
    try:
        if group.isdecimal():
            grp.getgrgid(int(group))
        elif group:
            grp.getgrnam(group)
    except KeyError as error:
        raise click.ClickException(f"--control-group: this host has no group {group}") from error


def _set_environment(variables: Mapping[str, str]) -> None:
    for name in os.environ.keys() - variables.keys():
        del os.environ[name]
    os.environ.update(variables)

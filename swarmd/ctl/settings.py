"""Global options, which precede the command name."""

import os
from collections.abc import Mapping
from typing import Any, Final, NamedTuple

import click
from click.core import ParameterSource

from swarmd.ctl.remote import contexts_path
from swarmd.errors import SwarmError
from swarmd.state import locations, selection

TYPE_CHECKING = False  # deferred for startup time
if TYPE_CHECKING:
    from swarmd.ctl.remote.hosts import Host

DEFAULT_SOCKET: Final = locations.SYSTEM.socket
SETTINGS_READER: Final = "swarmd.settings_reader"
"""The `Context.meta` key of the function that replaces `read_settings` in `swarmd`."""
_SELECTORS: Final = ("host", "context", "socket")


class Settings(NamedTuple):
    """The options that apply to every command."""

    socket: str = DEFAULT_SOCKET
    no_resolve: bool = False
    hosts: "tuple[Host, ...]" = ()
    """The managers to reach through SSH. If there are none, commands use `socket`."""
    first_start: tuple[str, ...] | None = None
    """The arguments of `swarmd start` that create the node, if it does not exist yet."""


def current_settings(ctx: click.Context) -> Settings:
    """Return the settings of a command of `swarmctl` or `swarmd`, or raise ClickException."""
    if (settings := ctx.find_object(Settings)) is None:
        settings = ctx.obj = ctx.meta.get(SETTINGS_READER, read_settings)(ctx)
    return settings


def find_selector(root: click.Context) -> str:
    """Return the option that selects the cluster, if any. Flags override the environment."""
    for source in (ParameterSource.COMMANDLINE, ParameterSource.ENVIRONMENT):
        names = [name for name in _SELECTORS if root.get_parameter_source(name) is source]
        if len(names) > 1:
            is_flag = source is ParameterSource.COMMANDLINE
            given = [f"--{name}" if is_flag else f"SWARM_{name.upper()}" for name in names]
            raise click.UsageError(f"{' and '.join(given)} each select a cluster: use only one")
        if names:
            return names[0]
    return ""


def read_settings(ctx: click.Context) -> Settings:
    """Read the root command's options and the selected context, or raise ClickException."""
    root = ctx.find_root()
    return select(find_selector(root), root.params)


def select(selector: str, options: Mapping[str, Any]) -> Settings:
    """Return the settings for one of the options, the node's variables or the current context."""
    hosts: tuple[Host, ...] = ()
    no_resolve, is_named = bool(options.get("no_resolve")), selection.has_variables()
    if selector == "socket":
        return Settings(str(options["socket"]).removeprefix("unix:"), no_resolve)
    try:
        if selector == "host":
            from swarmd.ctl.remote.hosts import parse_hosts  # noqa: PLC0415

            hosts = parse_hosts(options["host"])
        elif selector or (not is_named and os.path.exists(contexts_path())):  # noqa: PTH110 - never raises
            from swarmd.ctl.remote import contexts  # noqa: PLC0415

            saved = contexts.load()
            hosts = saved.get(options["context"] if selector else saved.current)
        if hosts:
            return Settings(no_resolve=no_resolve, hosts=hosts)
        node = selection.select()
    except SwarmError as error:
        raise click.ClickException(str(error)) from error
    exists = locations.has_been_started(node.state_dir) or os.path.lexists(node.socket)
    is_installed = node.state_dir == locations.SYSTEM.state_dir and locations.has_system_node()
    return Settings(node.socket, no_resolve, (), None if exists or is_installed or selector else ())

"""The options that select a node, and the manager to which `swarmd` sends a daily command."""

import contextlib
import copy
import os
from collections.abc import Callable, Collection, Mapping, Sequence
from pathlib import Path
from typing import Any, Final

import click
from click.core import ParameterSource

from swarmd.ctl import daily, settings
from swarmd.ctl.command_line.click_extensions import SwarmCommand
from swarmd.errors import InvalidArgumentError
from swarmd.state import locations, selection

Command = Callable[..., Any]
ARGUMENTS: Final = "swarmd.arguments"
"""The key in `Context.meta` of the arguments that follow the command's name."""
_SELECTORS: Final = ("config", "state_dir")


class _ConfigOption(click.Option):
    """An option that reads the configuration file, whose default depends on the node."""

    def handle_parse_result(
        self, ctx: click.Context, opts: Mapping[str, Any], args: list[str]
    ) -> tuple[Any, list[str]]:
        path, args = super().handle_parse_result(ctx, opts, args)
        state_dir = opts.get("state_dir") or os.environ.get("SWARMD_STATE_DIR")
        ctx.params["config"] = path = path if isinstance(path, Path) else _default_config(state_dir)
        if path is not None:
            from swarmd.cli import settings_file  # noqa: PLC0415 - slow to import

            try:
                ctx.default_map = settings_file.load(path, ctx, is_lenient=_is_lenient(ctx, opts))
            except settings_file.SettingsFileError:
                if ctx.command.name != "doctor":  # It reports the error among its findings.
                    raise
        return path, args


def _is_lenient(ctx: click.Context, opts: Mapping[str, Any]) -> bool:
    """Return whether an unknown key is only a warning, because the command starts no node."""
    if ctx.command.name in ("start", "restart"):
        return isinstance(opts.get("names"), tuple) and bool(opts["names"])
    return ctx.command.name in (*daily.COMMANDS, "doctor")


def _default_config(state_dir: str | None) -> Path | None:
    """Return the default configuration file if it exists and is readable."""
    path = Path((locations.of_state_dir(state_dir) if state_dir else locations.default()).config)
    try:
        with path.open("rb"):
            return path
    except PermissionError:
        click.echo(f"ignored {path}, which this user may not read", err=True)
        return None
    except OSError:
        return None


class Directory(click.ParamType[Path]):
    """A directory that does not have to exist, converted to an absolute path."""

    name = "directory"

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> Path:
        if not str(value):
            self.fail("an empty path cannot be a directory", param, ctx)
        return Path(value).absolute()


def node_option(*names: str, **settings: Any) -> Callable[[Command], Command]:
    long = next(name for name in names if name.startswith("--"))
    variable = "SWARMD_" + long.removeprefix("--").replace("-", "_").upper()
    return click.option(*names, envvar=variable, show_envvar=True, **settings)


CONFIG_OPTION: Final = node_option(
    "--config",
    type=click.Path(dir_okay=False, path_type=Path),
    cls=_ConfigOption,
    is_eager=True,
    help=f"Read options from this TOML file (default: {locations.SYSTEM.config}, if it exists).",
)
STATE_DIR_OPTION: Final = node_option(
    "--state-dir",
    "-d",
    type=Directory(),
    default=lambda: locations.default().state_dir,
    show_default=f"{locations.SYSTEM.state_dir}, or ~/.local/state/swarmd for a personal node",
    help="State directory.",
)


def with_node(command: click.Command) -> click.Command:
    """Return a copy of a command of swarmctl that also has the options that select a node."""
    assert isinstance(command, SwarmCommand)
    callback, result = command.callback, copy.copy(command)
    assert callback is not None

    @click.command()
    @CONFIG_OPTION
    @STATE_DIR_OPTION
    def run(**values: Any) -> Any:
        return callback(**{key: value for key, value in values.items() if key not in _SELECTORS})

    run.params[-1].opts.remove("-d")  # it stands for --detach
    result.callback, result.params = run.callback, [*command.params, *run.params]
    result.examples = command.examples.replace("swarmctl", "swarmd")
    return result


def reject_flags(ctx: click.Context, names: Collection[str], reason: str) -> None:
    """Raise UsageError if the command line has one of these options, unless it selects the node."""
    for param in ctx.command.params:
        is_listed = param.name in names and param.name not in (*_SELECTORS, "names")
        if is_listed and ctx.get_parameter_source(param.name) is ParameterSource.COMMANDLINE:
            ctx.fail(f"{max(param.opts, key=len)} {reason}.")


def read_settings(ctx: click.Context) -> settings.Settings:
    """Return the settings of a daily command. Flags come first, then variables, then contexts."""
    if elsewhere := _select_as_swarmctl(ctx):
        return elsewhere
    flags = [f"--{name.replace('_', '-')}={ctx.params[name]}" for name in _given(ctx)]
    try:
        node = local_node(ctx)
    except InvalidArgumentError as error:
        raise click.ClickException(str(error)) from error
    exists = os.path.lexists(node.socket) or locations.has_been_started(node.state_dir)
    return settings.Settings(node.socket, first_start=None if exists else tuple(flags))


def remote_hosts(ctx: click.Context) -> Sequence[object]:
    """Return the remote managers to which commands with a name go, if any."""
    return (_select_as_swarmctl(ctx) or settings.Settings()).hosts


def local_node(ctx: click.Context) -> selection.LocalNode:
    """Return the node that the flags select, or raise InvalidArgumentError."""
    return selection.select(**{name: ctx.params[name] for name in _given(ctx)})


def _given(ctx: click.Context) -> dict[str, ParameterSource | None]:
    sources = {name: ctx.get_parameter_source(name) for name in _SELECTORS}
    explicit = (ParameterSource.COMMANDLINE, ParameterSource.ENVIRONMENT)
    return {name: source for name, source in sources.items() if source in explicit}


def _select_as_swarmctl(ctx: click.Context) -> settings.Settings | None:
    """Apply the variables of swarmctl or its current context, unless this node is selected."""
    if ParameterSource.COMMANDLINE in _given(ctx).values():
        return None
    if any(os.environ.get(f"SWARM_{name}") for name in ("HOST", "CONTEXT", "SOCKET")):
        from swarmd.ctl.main import main  # noqa: PLC0415 - deferred for startup time

        result = settings.read_settings(main.make_context("swarmctl", ["status"]))
        with contextlib.suppress(InvalidArgumentError):
            if not result.hosts and result.socket == local_node(ctx).socket:
                return None
        return result
    if selection.has_variables():
        return None
    result = settings.select("", {})
    return result if result.hosts else None

"""Read and validate the TOML configuration file. Errors name the file and key, not a flag."""

import tomllib
from collections.abc import Iterable, Mapping
from pathlib import Path
from typing import Any, Final

import click

from swarmd.common.text import NotTextError, decode
from swarmd.config import NodeConfig
from swarmd.ctl.command_line.warning import warn
from swarmd.errors import ExitStatus

_MAX_BYTES: Final = 1 << 20
_KNOWN_KEYS: Final = frozenset({*NodeConfig.__dataclass_fields__, "join_token_file"})
_TABLE_OPTIONS: Final = frozenset({"label", "csi_plugin"})  # accept a table as well as a list


class SettingsFileError(click.ClickException):
    """The configuration file is unreadable or invalid."""

    exit_code = ExitStatus.USAGE

    def __init__(self, path: Path, reason: str) -> None:
        super().__init__(f"{path}: {reason}")


def load(path: Path, ctx: click.Context, *, is_lenient: bool) -> dict[str, Any]:
    """Read and check the file for a command. If `is_lenient`, an unknown key is only a warning."""
    settings = read_settings(path)
    if unknown := unknown_keys(settings):
        problem = f"no option is named {', '.join(map(repr, unknown))}"
        if not is_lenient:
            raise SettingsFileError(path, problem)
        warn(f"{path}: {problem}")
    return check(path, ctx, settings)


def read_settings(path: Path) -> dict[str, Any]:
    """Return the file's values by option name, or raise SettingsFileError."""
    settings: dict[str, Any] = {}
    for key, value in _parse(path).items():
        name = key.lower().replace("-", "_")
        if name in settings:
            raise SettingsFileError(path, f"{key} is set twice")
        settings[name] = value
    return settings


def unknown_keys(settings: Iterable[str]) -> list[str]:
    """Return the keys that this version does not support."""
    return [name.replace("_", "-") for name in settings if name not in _KNOWN_KEYS]


def _parse(path: Path) -> dict[str, Any]:
    try:
        with path.open("rb") as file:
            data = file.read(_MAX_BYTES + 1)
        if len(data) > _MAX_BYTES:
            raise SettingsFileError(path, f"the file is larger than {_MAX_BYTES} bytes")
        text = decode(data).replace("\r\n", "\n").replace("\r", "\n")
        return tomllib.loads(text)
    except OSError as error:
        raise SettingsFileError(path, error.strerror or str(error)) from error
    except (NotTextError, tomllib.TOMLDecodeError) as error:
        raise SettingsFileError(path, str(error)) from error
    except RecursionError as error:
        raise SettingsFileError(path, "its values are nested too deeply") from error


def check(path: Path, ctx: click.Context, settings: Mapping[str, Any]) -> dict[str, Any]:
    """Convert the values for this command's options, or raise SettingsFileError."""
    options = {option.name: option for option in ctx.command.params}
    converted = dict(settings)
    for name, value in settings.items():
        option = options.get(name)
        if not isinstance(option, click.Option) or option.is_eager:
            continue
        key = name.replace("_", "-")
        try:
            converted[name] = _convert(option, value)
            option.process_value(ctx, converted[name])
        except click.BadParameter as error:
            raise SettingsFileError(path, f"{key}: {error.message}") from error
    return converted


def _convert(option: click.Option, value: Any) -> Any:
    """Convert a TOML value to the option's input type, or raise click.BadParameter."""
    if option.multiple:
        return _to_strings(value, pairs=option.name in _TABLE_OPTIONS)
    if option.is_flag:
        if not isinstance(value, bool):
            raise click.BadParameter(f"{value!r} is neither true nor false")
        return value
    if isinstance(option.type, click.IntRange) and isinstance(value, float) and value.is_integer():
        value = int(value)
    return str(_check_scalar(value))  # parsed like a flag, so that 1.5 is not truncated to 1


def _to_strings(value: Any, *, pairs: bool) -> list[str]:
    if pairs and isinstance(value, dict):
        return [f"{name}={_check_scalar(item)}" for name, item in value.items()]
    return [str(_check_scalar(item)) for item in (value if isinstance(value, list) else [value])]


def _check_scalar(value: Any) -> Any:
    if isinstance(value, bool) or not isinstance(value, str | int | float):
        raise click.BadParameter(f'{value} is not text: write it in quotes, as "…"')
    return value

"""The TOML file that --config names: its text, its keys, and the type of each value.

Whatever is wrong with it is said by file and key: nobody typed a flag.
"""

import tomllib
from collections.abc import Iterable, Mapping
from pathlib import Path
from typing import Any, Final

import click

from swarmd.config import NodeConfig
from swarmd.errors import ExitStatus
from swarmd.text import NotTextError, decode

_MOST_BYTES: Final = 1 << 20
_KNOWN: Final = frozenset({*NodeConfig.__dataclass_fields__, "join_token_file"})
_PAIRS: Final = frozenset(
    {"label", "csi_plugin"}
)  # options that a TOML table can hold as well as a list


class SettingsFileError(click.ClickException):
    """What is wrong, in which file."""

    exit_code = ExitStatus.USAGE

    def __init__(self, path: Path, reason: str) -> None:
        super().__init__(f"{path}: {reason}")


def read_settings(path: Path) -> dict[str, Any]:
    """The file's settings, each by its flag's name with underscores; raises SettingsFileError."""
    settings: dict[str, Any] = {}
    for key, value in _parse(path).items():
        name = key.lower().replace("-", "_")
        if name in settings:
            raise SettingsFileError(path, f"{key} is there twice")
        settings[name] = value
    return settings


def unknown_keys(settings: Iterable[str]) -> list[str]:
    """The keys that are not options of this version."""
    return [name.replace("_", "-") for name in settings if name not in _KNOWN]


def _parse(path: Path) -> dict[str, Any]:
    try:
        with path.open("rb") as file:
            data = file.read(_MOST_BYTES + 1)
        if len(data) > _MOST_BYTES:
            raise SettingsFileError(path, "is larger than any settings file")
        text = decode(data).replace("\r\n", "\n").replace("\r", "\n")
        return tomllib.loads(text)
    except OSError as error:
        raise SettingsFileError(path, error.strerror or str(error)) from error
    except (NotTextError, tomllib.TOMLDecodeError) as error:
        raise SettingsFileError(path, str(error)) from error
    except RecursionError as error:
        raise SettingsFileError(path, "its values are nested too deeply") from error


def check(path: Path, ctx: click.Context, settings: Mapping[str, Any]) -> dict[str, Any]:
    """The settings as the options of this command take them; raises SettingsFileError."""
    options = {option.name: option for option in ctx.command.params}
    taken = dict(settings)
    for name, value in settings.items():
        option = options.get(name)
        if not isinstance(option, click.Option) or option.is_eager:
            continue
        key = name.replace("_", "-")
        try:
            taken[name] = _typed(option, value)
            option.process_value(ctx, taken[name])
        except click.BadParameter as error:
            raise SettingsFileError(path, f"{key}: {error.message}") from error
    return taken


def _typed(option: click.Option, value: Any) -> Any:
    """The value where its type can be meant; raises click.BadParameter."""
    if option.multiple:
        return _texts(value, pairs=option.name in _PAIRS)
    if option.is_flag:
        if not isinstance(value, bool):
            raise click.BadParameter(f"{value!r} is neither true nor false")
        return value
    if isinstance(option.type, click.IntRange) and isinstance(value, float) and value.is_integer():
        value = int(value)
    return str(_number_or_text(value))  # parsed like a flag, so that 1.5 is not truncated to 1


def _texts(value: Any, *, pairs: bool) -> list[str]:
    if pairs and isinstance(value, dict):
        return [f"{name}={_number_or_text(one)}" for name, one in value.items()]
    return [str(_number_or_text(one)) for one in (value if isinstance(value, list) else [value])]


def _number_or_text(value: Any) -> Any:
    if isinstance(value, bool) or not isinstance(value, str | int | float):
        raise click.BadParameter(f'{value} is not text: write it in quotes, as "…"')
    return value

"""Print tables, details and JSON, and format states, ages and sizes."""

import os
import re
import sys
import time
from collections.abc import Callable, Iterable, Mapping, Sequence
from typing import TYPE_CHECKING, Any, Final

import click

from swarmd.ctl.command_line.warning import WARNING_PREFIX
from swarmd.ctl.output.table import (
    Colored,
    Notes,
    cell_len,
    format_for_pipe,
    format_for_terminal,
    printable,
    printable_text,
    style_cell,
    wrap,
)

if TYPE_CHECKING:  # `status` does not load protobuf
    from google.protobuf.message import Message
    from google.protobuf.timestamp_pb2 import Timestamp

_MIN_TEXT_WIDTH: Final = 20
_COLORS: Final = {
    "RUNNING": "green",
    "READY": "green",
    "COMPLETE": "green",
    "COMPLETED": "green",
    "ROLLBACK_COMPLETED": "green",
    "FAILED": "red",
    "REJECTED": "red",
    "DOWN": "red",
    "DEGRADED": "red",
    "PAUSED": "red",
    "ROLLBACK_PAUSED": "red",
    "ORPHANED": "red",
    "UNHEALTHY": "red",
    "UNREACHABLE": "red",
    "TERMINATING": "yellow",
    "PENDING": "yellow",
    "UPDATING": "yellow",
    "DRAIN": "yellow",
}

_MINUTE: Final = 60
_HOUR: Final = 60 * _MINUTE
_DAY: Final = 24 * _HOUR
_ABBREVIATIONS: Final = {
    "less than a second": "0 s",
    "about a minute": "1 min",
    "about an hour": "1 h",
    "seconds": "s",
    "second": "s",
    "minutes": "min",
    "hours": "h",
}
_LONG_UNITS: Final = re.compile("|".join(_ABBREVIATIONS))
_SPECIAL_DURATIONS: Final = {
    (0, "second"): "less than a second",
    (1, "second"): "1 second",
    (1, "minute"): "about a minute",
    (1, "hour"): "about an hour",
}


def quiet_option(command: Callable[..., Any]) -> Callable[..., Any]:
    return click.option("-q", "--quiet", is_flag=True, help="Print only IDs")(command)


def is_terminal() -> bool:
    """Return whether stdout is a terminal."""
    return sys.stdout.isatty()


def is_interactive() -> bool:
    """Return whether a person runs the command. Some CI systems provide a terminal too."""
    return sys.stdin.isatty() and sys.stderr.isatty() and not os.environ.get("CI")


def use_color() -> bool:
    """Return whether to color the output, honoring NO_COLOR, FORCE_COLOR and TERM."""
    if os.environ.get("NO_COLOR"):
        return False
    return bool(os.environ.get("FORCE_COLOR")) or (
        is_terminal() and os.environ.get("TERM") != "dumb"
    )


def echo_untrusted(text: str) -> None:
    """Print untrusted text, escaping control characters if stdout is a terminal."""
    click.echo(printable_text(text) if is_terminal() else text)


def show_table(
    columns: Sequence[str], rows: Iterable[Sequence[Any]], *, optional_columns: Sequence[str] = ()
) -> None:
    """Print an aligned table, hiding `optional_columns` if the terminal is too narrow."""
    titles = [name.upper() for name in columns]
    echo_lines(*table_lines(titles, list(rows), optional_columns=optional_columns))


def table_lines(
    titles: Sequence[str],
    rows: Sequence[Sequence[Any]],
    *,
    optional_columns: Sequence[str] = (),
    notes: Notes = (),
) -> list[str]:
    if not is_terminal():
        return format_for_pipe(titles, rows, notes)
    return format_for_terminal(
        titles, rows, _width(), optional_columns=optional_columns, colored=use_color(), notes=notes
    )


def wrap_text(text: str, prefix: str = "", *, max_lines: int | None = None) -> list[str]:
    """Escape untrusted text, and on a terminal wrap it to the right of the prefix."""
    if not (text := printable(text)):
        return []
    room = max(_MIN_TEXT_WIDTH, _width() - len(prefix)) if is_terminal() else 0
    if not room or cell_len(text) <= room:
        return [prefix + text]
    lines = [text] if max_lines == 1 else wrap(text, room)
    if max_lines:
        lines = [*lines[: max_lines - 1], " ".join(lines[max_lines - 1 :])]
        lines = [_truncate(line, room) for line in lines if line]
    return [prefix + lines[0], *(" " * len(prefix) + line for line in lines[1:])]


def _truncate(text: str, width: int) -> str:
    while cell_len(text) > width:
        text = f"{text[: min(width, len(text) - 1) - 1]}…"
    return text


def daily_command(text: str) -> str:
    """Prefix a daily command with the program that the user is running."""
    ctx = click.get_current_context(silent=True)
    return f"{'swarmd' if ctx and ctx.find_root().info_name == 'swarmd' else 'swarmctl'} {text}"


def echo_wrapped(text: str, prefix: str = "", *, err: bool = False) -> None:
    """Print the lines of `wrap_text`."""
    click.echo("\n".join(wrap_text(text, prefix)), err=err)


def warn_wrapped(text: str, *, err: bool = True) -> None:
    """Print a warning that is escaped, and wrapped on a terminal."""
    echo_wrapped(text, WARNING_PREFIX, err=err)


def echo_lines(*lines: str) -> None:
    """Print lines that are already escaped and colored."""
    click.echo("\n".join(lines), color=True)


def _width() -> int:
    import shutil  # noqa: PLC0415 - deferred for startup time

    return shutil.get_terminal_size().columns


def show_json(value: "Message | Iterable[Message]") -> None:
    """Print a message or a list of messages as JSON, with protobuf field and enum names."""
    if not isinstance(value, Iterable):
        data: Any = to_dict(value)
    else:
        data = [to_dict(message) for message in value]
    echo_untrusted(to_json(data, indent=2))


def to_json(value: Any, **options: Any) -> str:
    """Serialize a value as JSON without escaping non-ASCII characters."""
    import json  # noqa: PLC0415 - deferred for startup time

    return json.dumps(value, ensure_ascii=False, **options)


def to_dict(message: "Message") -> dict[str, Any]:
    """Convert a message to a dict with protobuf field and enum names."""
    from google.protobuf.json_format import MessageToDict  # noqa: PLC0415 - deferred for startup time

    data: dict[str, Any] = MessageToDict(message, preserving_proto_field_name=True)
    return data


def show_details(fields: Mapping[str, Any], indent: int = 0) -> None:
    """Print aligned names and values, omitting empty ones. Nested mappings become sections."""
    visible = {name: value for name, value in fields.items() if _has_content(value)}
    width = max(
        (len(name) for name, value in visible.items() if not isinstance(value, Mapping)), default=0
    )
    margin = " " * indent
    for name, value in visible.items():
        if isinstance(value, Mapping):
            click.echo(f"{margin}{printable(name)}:")
            show_details(value, indent + 2)
            continue
        prefix = f"{margin}{printable(name):<{width}} : "
        if use_color() and isinstance(value, Colored):
            echo_lines(prefix + style_cell(value))
        else:
            echo_wrapped(_format_value(value), prefix)


def _has_content(value: Any) -> bool:
    if isinstance(value, Mapping):
        return any(map(_has_content, value.values()))
    return value is not None and bool(str(value)) and value != []


def _format_value(value: Any) -> str:
    """Format a value on one line, escaped so that it cannot imitate another field."""
    text = ", ".join(map(str, value)) if isinstance(value, list | tuple) else str(value)
    return printable(text)


def color_state(name: str, suffix: str = "") -> Colored:
    """Return a colored state name followed by an uncolored suffix."""
    return Colored(name, _COLORS.get(name.upper(), ""), f" {suffix}" if suffix else "")


def format_age(timestamp: "Timestamp") -> str:
    """Format a timestamp as in "12 seconds ago", or as an empty string if it is unset."""
    if not timestamp.seconds:
        return ""
    return (
        f"{format_duration(max(0.0, time.time() - timestamp.seconds - timestamp.nanos / 1e9))} ago"
    )


def format_short_age(timestamp: "Timestamp") -> str:
    """Format a timestamp with abbreviated units, as in "12 s ago" or "3 min ago"."""
    return _LONG_UNITS.sub(lambda match: _ABBREVIATIONS[match[0]], format_age(timestamp))


def format_duration(seconds: float) -> str:
    """Format a duration in Docker's style, as in "12 seconds" or "about an hour"."""
    whole_seconds, hours = int(seconds), round(seconds / _HOUR)
    for limit, count, unit in (
        (_MINUTE, whole_seconds, "second"),
        (_HOUR, whole_seconds // _MINUTE, "minute"),
        (2 * _DAY, hours, "hour"),
        (14 * _DAY, hours // 24, "day"),
        (60 * _DAY, hours // (7 * 24), "week"),
        (730 * _DAY, hours // (30 * 24), "month"),
    ):
        if seconds < limit:
            return _SPECIAL_DURATIONS.get((count, unit), f"{count} {unit}s")
    return f"{hours // (365 * 24)} years"


def format_size(number: int) -> str:
    """Format a byte count with a binary unit, as in "512 Bytes" or "1.5 MiB"."""
    import humanize  # noqa: PLC0415 - deferred for startup time

    return str(humanize.naturalsize(number, binary=True))

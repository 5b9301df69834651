"""How swarmctl shows things: tables, pages, JSON, ages, colour. The one place that prints."""

import os
import re
import sys
import time
from collections.abc import Callable, Iterable, Mapping, Sequence
from typing import Any, Final

import click
from google.protobuf.message import Message
from google.protobuf.timestamp_pb2 import Timestamp

from swarmd.ctl.output.table import (
    Colored,
    format_for_pipe,
    format_for_terminal,
    printable,
    printable_text,
    style_cell,
)

_COLOURS: Final = {
    "RUNNING": "green",
    "READY": "green",
    "COMPLETE": "green",
    "COMPLETED": "green",
    "ROLLBACK_COMPLETED": "green",
    "FAILED": "red",
    "REJECTED": "red",
    "DOWN": "red",
    "PAUSED": "red",
    "ROLLBACK_PAUSED": "red",
    "ORPHANED": "red",
    "PENDING": "yellow",
    "UPDATING": "yellow",
    "DRAIN": "yellow",
}

_MINUTE: Final = 60
_HOUR: Final = 60 * _MINUTE
_DAY: Final = 24 * _HOUR
_BRIEF: Final = {
    "less than a second": "0 s",
    "about a minute": "1 min",
    "about an hour": "1 h",
    "seconds": "s",
    "second": "s",
    "minutes": "min",
    "hours": "h",
}
_LONG_UNITS: Final = re.compile("|".join(_BRIEF))
_IN_WORDS: Final = {
    (0, "second"): "less than a second",
    (1, "second"): "1 second",
    (1, "minute"): "about a minute",
    (1, "hour"): "about an hour",
}


def quiet_option(command: Callable[..., Any]) -> Callable[..., Any]:
    return click.option("-q", "--quiet", is_flag=True, help="Only display IDs")(command)


def is_terminal() -> bool:
    """Whether a person reads what is printed."""
    return sys.stdout.isatty()


def use_color() -> bool:
    """Only on a terminal that has any, and not with NO_COLOR."""
    if os.environ.get("NO_COLOR"):
        return False
    return bool(os.environ.get("FORCE_COLOR")) or (
        is_terminal() and os.environ.get("TERM") != "dumb"
    )


def echo_untrusted(text: str) -> None:
    """Print text that others may have written: as it is into a pipe, harmless on a terminal."""
    click.echo(printable_text(text) if is_terminal() else text)


def show_table(
    columns: Sequence[str], rows: Iterable[Sequence[Any]], *, optional_columns: Sequence[str] = ()
) -> None:
    """An aligned table; on a narrow terminal without the columns that can be spared."""
    titles = [name.upper() for name in columns]
    if is_terminal():
        import shutil  # noqa: PLC0415  the compressors that it brings cost a pipe's reader time

        width = shutil.get_terminal_size().columns
        lines = format_for_terminal(
            titles, list(rows), width, optional_columns=optional_columns, colored=use_color()
        )
    else:
        lines = format_for_pipe(titles, rows)
    click.echo("\n".join(lines), color=True)


def show_json(value: Message | Iterable[Message]) -> None:
    """One object, or a list; fields under their names in the protos, enums by name."""
    if isinstance(value, Message):
        facts: Any = to_dict(value)
    else:
        facts = [to_dict(one) for one in value]
    echo_untrusted(to_json(facts, indent=2))


def to_json(value: Any, **how: Any) -> str:
    """JSON as json.dumps writes it, with every letter as it is."""
    import json  # noqa: PLC0415  tables come sooner without

    return json.dumps(value, ensure_ascii=False, **how)


def to_dict(message: Message) -> dict[str, Any]:
    """Fields under their names in the protos, enums by name."""
    from google.protobuf.json_format import MessageToDict  # noqa: PLC0415  few ask for it

    facts: dict[str, Any] = MessageToDict(message, preserving_proto_field_name=True)
    return facts


def show_details(pairs: Mapping[str, Any], indent: int = 0) -> None:
    """Names and values, aligned; a mapping as value is a section; what is empty is left out."""
    shown = {name: value for name, value in pairs.items() if _says_something(value)}
    width = max(
        (len(name) for name, value in shown.items() if not isinstance(value, Mapping)), default=0
    )
    start = " " * indent
    for name, value in shown.items():
        if isinstance(value, Mapping):
            click.echo(f"{start}{printable(name)}:")
            show_details(value, indent + 2)
            continue
        text = style_cell(value) if use_color() and isinstance(value, Colored) else _line(value)
        click.echo(f"{start}{printable(name):<{width}} : {text}", color=True)


def _says_something(value: Any) -> bool:
    if isinstance(value, Mapping):
        return any(map(_says_something, value.values()))
    return value is not None and bool(str(value)) and value != []


def _line(value: Any) -> str:
    """Whatever the value has, it forges no line of its own."""
    text = ", ".join(map(str, value)) if isinstance(value, list | tuple) else str(value)
    return printable(text)


def color_state(name: str, behind: str = "") -> Colored:
    """A state in its colour, and what stands behind it plainly."""
    return Colored(name, _COLOURS.get(name.upper(), ""), f" {behind}" if behind else "")


def format_age(stamp: Timestamp) -> str:
    """How long that is past: "12 seconds ago"; nothing for no time."""
    if not stamp.seconds:
        return ""
    return f"{format_duration(max(0.0, time.time() - stamp.seconds - stamp.nanos / 1e9))} ago"


def format_short_age(stamp: Timestamp) -> str:
    """As `ago`, for a narrow place: "12 s ago", "3 min ago"."""
    return _LONG_UNITS.sub(lambda one: _BRIEF[one[0]], format_age(stamp))


def format_duration(seconds: float) -> str:
    """A time in one unit, as Docker words it: less than a second, 12 seconds, about an hour."""
    whole, hours = int(seconds), round(seconds / _HOUR)
    for limit, count, unit in (
        (_MINUTE, whole, "second"),
        (_HOUR, whole // _MINUTE, "minute"),
        (2 * _DAY, hours, "hour"),
        (14 * _DAY, hours // 24, "day"),
        (60 * _DAY, hours // (7 * 24), "week"),
        (730 * _DAY, hours // (30 * 24), "month"),
    ):
        if seconds < limit:
            return _IN_WORDS.get((count, unit), f"{count} {unit}s")
    return f"{hours // (365 * 24)} years"


def format_size(number: int) -> str:
    """In the unit that fits: 512 Bytes, 1.5 MiB."""
    import humanize  # noqa: PLC0415  lists without sizes start sooner

    return str(humanize.naturalsize(number, binary=True))

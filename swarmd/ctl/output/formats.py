"""Docker-compatible `--format` handling.

table             The command's default columns.
table TEMPLATE    The template's tab-separated columns, with a header.
json              One object per line (an array for `inspect`), with Docker's field names.
proto             A JSON array of complete objects, with protobuf field names.
TEMPLATE          A Go template that is rendered for each object: '{{.ID}}: {{.Name}}'.
"""

from collections.abc import Callable, Mapping, Sequence
from typing import Any, Final

import click
from google.protobuf.message import Message

from swarmd.ctl.output.render import echo_untrusted, is_terminal, show_json, show_table, to_json

Row = Mapping[str, Any]
Function = Callable[..., object]
_TABLE: Final = "table"
_SHORT_ID_LENGTH: Final = 12
_COMPACT: Final = (",", ":")  # JSON separators that match Go's output


def list_format_option(command: Callable[..., Any]) -> Callable[..., Any]:
    """Add --format to a list command."""
    return click.option(
        "--format",
        "output_format",
        metavar="FORMAT",
        default=_TABLE,
        callback=lambda _ctx, _param, text: text or _TABLE,
        help="Output format: table, json, proto, a Go template (e.g. '{{.ID}}') or table TEMPLATE",
    )(command)


def inspect_format_option(command: Callable[..., Any]) -> Callable[..., Any]:
    """Add --format and --pretty to an inspect command."""
    command = click.option(
        "--pretty", is_flag=True, help="Use the human-readable format (the default)"
    )(command)
    return click.option(
        "-f",
        "--format",
        "output_format",
        metavar="FORMAT",
        default="pretty",
        callback=lambda _ctx, _param, text: text or "pretty",
        help="Output format: pretty, json, proto or a Go template (e.g. '{{.ID}}')",
    )(command)


def show_list(
    output_format: str,
    columns: Mapping[str, str],
    rows: Sequence[Row],
    *,
    objects: Sequence[Message] = (),
    default_columns: Sequence[str] = (),
    optional_columns: Sequence[str] = (),
    quiet: bool = False,
    no_trunc: bool = False,
) -> None:
    """Print rows in the requested format. Raise BadParameter for an invalid template.

    `columns` maps field names to titles, and `objects` supplies the messages for the `proto`
    format. On a terminal, IDs are shortened unless `no_trunc` is set, and `optional_columns` are
    hidden if the table is too wide.
    """
    if quiet and output_format == _TABLE:
        _print_lines(str(row["ID"]) for row in rows)
    elif output_format == _TABLE:
        names = default_columns or tuple(columns)
        if is_terminal() and not no_trunc:
            rows = [
                {**row, "ID": row["ID"][:_SHORT_ID_LENGTH]} if "ID" in row else row for row in rows
            ]
        show_table(
            [columns[name] for name in names],
            [[row[name] for name in names] for row in rows],
            optional_columns=[columns[name] for name in optional_columns],
        )
    elif output_format == "json":
        _print_lines(
            to_json(_serializable_fields(row), sort_keys=True, separators=_COMPACT) for row in rows
        )
    elif output_format == "proto":
        show_json(objects)
    elif output_format.startswith(_TABLE + " "):
        template = output_format.removeprefix(_TABLE).strip()
        titles = render_template(template, columns, _HEADER_FUNCTIONS).split("\t")
        show_table(titles, [render_template(template, row).split("\t") for row in rows])
    else:
        render_template(output_format, columns, _HEADER_FUNCTIONS)  # validate even without rows
        _print_lines(render_template(output_format, row) for row in rows)


def show_objects(output_format: str, messages: Sequence[Message]) -> None:
    """Print objects for `inspect` in any format other than `pretty`."""
    if output_format == "proto":
        show_json(messages)
        return
    from swarmd.features.docker_json.objects import to_full_json  # noqa: PLC0415 - deferred for startup time

    objects = list(map(to_full_json, messages))
    if output_format == "json":
        documents = [_omit_none(item) for item in objects]
        echo_untrusted(to_json(documents, indent=4))
    else:
        _print_lines(render_template(output_format, item) for item in objects)


def render_template(
    template: str, values: Row, functions: Mapping[str, Function] | None = None
) -> str:
    """Render a Go template, expanding tab and newline escapes. Raise BadParameter if invalid."""
    from swarmd.rules.templates import Struct, TemplateError, expand  # noqa: PLC0415 - deferred for startup time

    text = template.replace(r"\t", "\t").replace(r"\n", "\n")
    try:
        return expand(text, Struct("object", values), {**_FUNCTIONS, **(functions or {})})
    except TemplateError as error:
        reason = str(error).removeprefix("template: expansion:")
        fields = ", ".join(values)
        raise click.BadParameter(f"{reason} (fields: {fields})", param_hint="--format") from error


def _print_lines(lines: Any) -> None:
    for line in lines:
        echo_untrusted(line)


def _serializable_fields(row: Row) -> dict[str, Any]:
    """Omit callable fields, which only templates can use."""
    return {name: value for name, value in row.items() if not callable(value)}


def _omit_none(value: Any) -> Any:
    """Remove mapping entries whose value is None, recursively."""
    if isinstance(value, Mapping):
        return {k: _omit_none(v) for k, v in value.items() if v is not None}
    if isinstance(value, list):
        return [_omit_none(item) for item in value]
    return value


def _json(value: object) -> str:
    value = dict(value.fields) if hasattr(value, "fields") else value  # unwrap a template Struct
    return to_json(_omit_none(value), default=str, separators=_COMPACT)


def _join(parts: object, separator: str) -> str:
    return separator.join(map(str, parts)) if isinstance(parts, list) else str(parts)


def _pad(text: str, before: int, after: int) -> str:
    return " " * before + text + " " * after if text else text


_FUNCTIONS: Final[Mapping[str, Function]] = {
    "json": _json,
    "split": lambda text, separator: text.split(separator),
    "join": _join,
    "title": lambda text: text.title(),
    "lower": lambda text: text.lower(),
    "upper": lambda text: text.upper(),
    "pad": _pad,
    "truncate": lambda text, length: text[:length],
}
# These functions transform cell values, but must leave column titles unchanged.
_HEADER_FUNCTIONS: Final[Mapping[str, Function]] = {
    name: lambda text, *_: text
    for name in ("json", "split", "join", "title", "lower", "upper", "truncate")
}

"""`--format`, as Docker's commands take it, and the fields that its templates see.

table                the command's own columns
table TEMPLATE       those of the template, parted by tabs, under their titles
json                 an object a line (`inspect`: a list), with Docker's names
proto                a list of the whole objects, with the names of the wire
TEMPLATE             Go's text/template, filled in for each: '{{.ID}}: {{.Name}}'
"""

from collections.abc import Callable, Mapping, Sequence
from typing import Any, Final

import click
from google.protobuf.message import Message

from swarmd.ctl.output.render import echo_untrusted, is_terminal, show_json, show_table, to_json

Row = Mapping[str, Any]
Function = Callable[..., object]
_TABLE: Final = "table"
_SHORT_ID: Final = 12
_COMPACT: Final = (",", ":")  # as Go writes JSON


def list_format_option(command: Callable[..., Any]) -> Callable[..., Any]:
    """--format of a command that lists."""
    return click.option(
        "--format",
        "form",
        metavar="FORMAT",
        default=_TABLE,
        callback=lambda _ctx, _param, text: text or _TABLE,
        help="table, json, proto, a Go template such as '{{.ID}} {{.Name}}', or table TEMPLATE",
    )(command)


def inspect_format_option(command: Callable[..., Any]) -> Callable[..., Any]:
    """--format and --pretty of a command that shows objects."""
    command = click.option("--pretty", is_flag=True, help="For people; the default")(command)
    return click.option(
        "-f",
        "--format",
        "form",
        metavar="FORMAT",
        default="pretty",
        callback=lambda _ctx, _param, text: text or "pretty",
        help="pretty, json, proto, or a Go template such as '{{.ID}}'",
    )(command)


def show_list(
    form: str,
    columns: Mapping[str, str],
    rows: Sequence[Row],
    *,
    objects: Sequence[Message] = (),
    default_columns: Sequence[str] = (),
    optional_columns: Sequence[str] = (),
    quiet: bool = False,
    no_trunc: bool = False,
) -> None:
    """Rows of fields, in that form; `columns` gives each field's title, `shown` the usual ones.

    People get short ids unless these are to be `whole`, and on a narrow terminal no `spare` fields.
    `found` are the whole objects, for `proto`. Raises BadParameter for an invalid template.
    """
    if quiet and form == _TABLE:
        _say(str(row["ID"]) for row in rows)
    elif form == _TABLE:
        names = default_columns or tuple(columns)
        if is_terminal() and not no_trunc:
            rows = [{**row, "ID": row["ID"][:_SHORT_ID]} if "ID" in row else row for row in rows]
        show_table(
            [columns[name] for name in names],
            [[row[name] for name in names] for row in rows],
            optional_columns=[columns[name] for name in optional_columns],
        )
    elif form == "json":
        _say(to_json(_data(row), sort_keys=True, separators=_COMPACT) for row in rows)
    elif form == "proto":
        show_json(objects)
    elif form.startswith(_TABLE + " "):
        template = form.removeprefix(_TABLE).strip()
        titles = render_template(template, columns, _OF_TITLES).split("\t")
        show_table(titles, [render_template(template, row).split("\t") for row in rows])
    else:
        render_template(form, columns, _OF_TITLES)  # what is wrong is wrong without rows too
        _say(render_template(form, row) for row in rows)


def show_objects(form: str, found: Sequence[Message]) -> None:
    """What `inspect` has to say of these objects, in a form that is not pretty."""
    if form == "proto":
        show_json(found)
        return
    from swarmd.docker_json.objects import to_full_json  # noqa: PLC0415  few ask for it

    objects = list(map(to_full_json, found))
    if form == "json":
        shown = [_without_nothing(one) for one in objects]
        echo_untrusted(to_json(shown, indent=4))
    else:
        _say(render_template(form, one) for one in objects)


def render_template(
    template: str, values: Row, functions: Mapping[str, Function] | None = None
) -> str:
    """The template filled in; `\\t` and `\\n` may be written out. Raises BadParameter."""
    from swarmd.api.templates import Struct, TemplateError, expand  # noqa: PLC0415  few ask for it

    text = template.replace(r"\t", "\t").replace(r"\n", "\n")
    try:
        return expand(text, Struct("object", values), {**_FUNCTIONS, **(functions or {})})
    except TemplateError as error:
        fault = str(error).removeprefix("template: expansion:")
        known = ", ".join(values)
        raise click.BadParameter(f"{fault} (fields: {known})", param_hint="--format") from error


def _say(lines: Any) -> None:
    for line in lines:
        echo_untrusted(line)


def _data(row: Row) -> dict[str, Any]:
    """For JSON: methods are for templates alone."""
    return {name: value for name, value in row.items() if not callable(value)}


def _without_nothing(value: Any) -> Any:
    """What is not set is not shown."""
    if isinstance(value, Mapping):
        return {k: _without_nothing(v) for k, v in value.items() if v is not None}
    if isinstance(value, list):
        return [_without_nothing(one) for one in value]
    return value


def _json(value: object) -> str:
    value = dict(value.fields) if hasattr(value, "fields") else value  # a Struct of the template
    return to_json(_without_nothing(value), default=str, separators=_COMPACT)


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
# A title stays as it is, whatever is done with what stands below it.
_OF_TITLES: Final[Mapping[str, Function]] = {
    name: lambda text, *_: text
    for name in ("json", "split", "join", "title", "lower", "upper", "truncate")
}

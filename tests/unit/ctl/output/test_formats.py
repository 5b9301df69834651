"""Tests for --format."""

import json

import click
import pytest

from swarmd import api
from swarmd.ctl.output.formats import render_template, show_list, show_objects
from swarmd.ctl.output.table import Colored

COLUMNS = {"ID": "ID", "Name": "NAME", "Label": "LABEL"}
ROWS = [
    {"ID": "1", "Name": Colored("web", "green"), "Label": {"a": "x"}.get},
    {"ID": "2", "Name": "db", "Label": {"a": "y"}.get},
]


def render(capsys: pytest.CaptureFixture[str], output_format: str, **fields: object) -> list[str]:
    show_list(output_format, COLUMNS, ROWS, default_columns=("ID", "Name"), **fields)  # type: ignore[arg-type]
    return capsys.readouterr().out.splitlines()


def test_table_shows_default_columns(capsys):
    assert ["ID  NAME", "1   web", "2   db"] == render(capsys, "table")


def test_quiet_prints_only_ids(capsys):
    assert ["1", "2"] == render(capsys, "table", quiet=True)


def test_template_is_rendered_per_row(capsys):
    assert ["1: WEB", "2: DB"] == render(capsys, "{{.ID}}: {{upper .Name}}")


def test_table_template_has_header(capsys):
    output = render(capsys, r"table {{upper .Name}}\t{{.ID}}")
    assert ["NAME  ID", "WEB   1", "DB    2"] == output


def test_callable_field_accepts_argument(capsys):
    show_list('{{.Label "a"}}', {**COLUMNS, "Label": str}, ROWS)  # type: ignore[dict-item]
    assert ["x", "y"] == capsys.readouterr().out.splitlines()


def test_json_prints_one_uncolored_object_per_line(capsys):
    assert ['{"ID":"1","Name":"web"}', '{"ID":"2","Name":"db"}'] == render(capsys, "json")


@pytest.mark.parametrize(
    ("output_format", "message"),
    [
        ("{{.Nmae}}", "can't evaluate field Nmae in type object (fields: ID, Name, Label)"),
        ("{{.ID", "unclosed action"),
        ("{{nothing .ID}}", 'function "nothing" not defined'),
    ],
)
def test_invalid_template_is_rejected_without_rows(output_format: str, message: str):
    with pytest.raises(click.BadParameter) as caught:
        show_list(output_format, COLUMNS, [])
    assert message in caught.value.message


def test_json_omits_unset_fields(capsys):
    show_objects("json", [api.Node(id="n1")])
    (output,) = json.loads(capsys.readouterr().out)
    assert "n1" == output["ID"]
    assert "ManagerStatus" not in output


@pytest.mark.parametrize(
    ("template", "expected"),
    [
        ("{{json .List}}", '["a","b"]'),
        ("{{range .List}}{{.}};{{end}}", "a;b;"),
        ("{{range $i, $one := .List}}{{$i}}{{$one}}{{end}}", "0a1b"),
        ("{{len .List}} {{index .List 1}} {{.List}}", "2 b [a b]"),
        ('{{join .List "-"}} {{index (split "x,y" ",") 1}}', "a-b y"),
        ('{{pad "x" 1 2}}|{{title "web one"}}|{{truncate "abcdef" 3}}', " x  |Web One|abc"),
        ("{{if .None}}yes{{else}}no{{end}}", "no"),
    ],
)
def test_docker_template_functions(template: str, expected: str):
    assert expected == render_template(template, {"List": ["a", "b"], "None": None})

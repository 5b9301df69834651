"""Tests for table layout and the escaping of control characters."""

import unicodedata
from unittest import mock

import click
from hypothesis import example, given
from hypothesis import strategies as st
from rich.cells import cell_len

from swarmd.ctl.output import table
from swarmd.ctl.output.table import (
    Colored,
    format_for_pipe,
    format_for_terminal,
    printable,
    style_cell,
)

TITLES = ("ID", "TASK", "IMAGE", "NODE", "ERROR")
ROWS = [
    ("32r0lbbfcwlp", "shop_front.1", "registry.example.com/shop/front:1.27", "vm", ""),
    ("0l7c2uc9ac3e", "shop_api.1", "host", "vm", "exit 3: it reached its memory limit"),
]


def terminal(width: int, *, rows: list[tuple[str, ...]] = ROWS) -> list[str]:
    return format_for_terminal(TITLES, rows, width, optional_columns=["IMAGE"], colored=False)


def test_piped_table_has_all_columns_in_full():
    title, first, second = format_for_pipe(TITLES, ROWS)
    assert TITLES == tuple(title.split())
    assert [*ROWS[0][:4]] == first.split()
    assert second.endswith(ROWS[1][-1])


def test_narrow_terminal_hides_optional_columns():
    assert "IMAGE" in terminal(200)[0]
    assert [
        "ID            TASK          NODE  ERROR",
        "32r0lbbfcwlp  shop_front.1  vm",
        "0l7c2uc9ac3e  shop_api.1    vm    exit 3: it reached its memory",
        "                                  limit",
    ] == terminal(64)


def test_last_cell_moves_below_row_if_too_narrow():
    assert "    exit 3: it reached its memory limit" == terminal(45)[-1]


def test_empty_column_is_hidden():
    assert "ERROR" not in terminal(200, rows=ROWS[:1])[0]


def test_control_characters_in_cells_are_escaped():
    untrusted = "\x1b[2J\x1b]0;title\x07\n9/9 \x9b2J\u202e"
    (_, line) = format_for_pipe(["ID"], [[untrusted]])
    assert r"\x1b[2J\x1b]0;title\x07\n9/9 \x9b2J\u202e" == line
    assert line == click.unstyle(style_cell(Colored(untrusted, "green")))


@given(st.text())
def test_printable_removes_control_characters_and_is_idempotent(text: str):
    escaped = printable(text)
    assert not [char for char in escaped if unicodedata.category(char) == "Cc"]
    assert escaped == printable(escaped)


def test_long_name_in_last_column_is_not_split():
    name = "registry-of-the-shop.example.com"
    assert ["ID  NAME", "1", f"    {name}"] == format_for_terminal(
        ["ID", "NAME"], [["1", name]], 34, colored=False
    )


NAMES = st.text("abcdé漢-", max_size=30)
WORDS = st.text("abcdé漢- ", max_size=30).map(str.strip)


@given(st.lists(st.tuples(WORDS, NAMES, WORDS), max_size=5), st.integers(20, 120))
@example([("", "a" * 21, "")], 20)
def test_names_are_never_truncated(rows: list[tuple[str, str, str]], width: int):
    lines = format_for_terminal(
        ["A", "NAME", "ERROR"], rows, width, optional_columns=["A"], colored=False
    )
    text = "\n".join(lines)
    assert all(name in text for _, name, _ in rows)
    assert all(cell_len(line) <= width or len(line.split()) == 1 for line in lines)


def test_piped_table_measures_its_columns_once():
    with mock.patch.object(table, "_column_widths", wraps=table._column_widths) as measure:
        lines = format_for_pipe(["ID", "NAME"], [[number, "web"] for number in range(101)])
    assert ("0    web", "100  web") == (lines[1], lines[-1])
    assert 1 == measure.call_count

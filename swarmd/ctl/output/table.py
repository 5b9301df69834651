"""Table layout for terminals and pipes.

Piped output is read by scripts, so it contains every column in full. On a terminal, empty columns
are hidden. If the table is still too wide, optional columns are dropped in order and the last
column is wrapped. Wrapping never splits a word, so names and IDs can be copied.
"""

from collections.abc import Iterable, Sequence
from typing import Final, Self

import click

Notes = Sequence[Sequence[str]]
"""The lines to print below each row."""
_GAP: Final = 2
_MIN_WRAP_WIDTH: Final = 20
_CONTINUATION_INDENT: Final = " " * 4
_ESCAPES: Final = {
    code: chr(code).encode("unicode_escape").decode()
    for codes in ((0, 0x20), (0x7F, 0xA0), (0x2028, 0x202F), (0x2066, 0x206A))
    for code in range(*codes)
}
"""Escapes for control characters, line separators and bidirectional overrides."""
_MULTILINE_ESCAPES: Final = {
    code: escape for code, escape in _ESCAPES.items() if chr(code) not in "\n\t"
}


def printable(text: str) -> str:
    """Escape control characters and newlines, so that untrusted text cannot control a terminal."""
    return text.translate(_ESCAPES)


def printable_text(text: str) -> str:
    """Escape control characters, but keep newlines and tabs."""
    return text.translate(_MULTILINE_ESCAPES)


def cell_len(text: str) -> int:
    """Return the width of the text in terminal cells."""
    if text.isascii():
        return len(text)
    import unicodedata  # noqa: PLC0415 - deferred for startup time

    visible = (char for char in text if unicodedata.category(char) not in ("Mn", "Me", "Cf"))
    return sum(2 if unicodedata.east_asian_width(char) in ("W", "F") else 1 for char in visible)


class Colored(str):
    """A string whose first `length` characters are colored on a terminal."""

    __slots__ = ("color", "length")
    color: str
    length: int

    def __new__(cls, text: str, color: str, suffix: str = "") -> Self:
        instance = super().__new__(cls, text + suffix)
        instance.color, instance.length = color, len(text)
        return instance


def style_cell(cell: object) -> str:
    """Escape a cell and apply its color, if it has one."""
    text = printable(str(cell))
    if not isinstance(cell, Colored) or not cell.color:
        return text
    return click.style(text[: cell.length], fg=cell.color) + text[cell.length :]


def format_for_pipe(
    titles: Sequence[str], rows: Iterable[Sequence[object]], notes: Notes = ()
) -> list[str]:
    """Return the lines of a table with every column at full width."""
    cells = [list(titles), *([printable(str(cell)) for cell in row] for row in rows)]
    widths = _column_widths(cells)
    return [
        line
        for number, row in enumerate(cells)
        for line in (_join_cells(row, row, widths), *_notes_of(number, notes))
    ]


def format_for_terminal(
    titles: Sequence[str],
    rows: Sequence[Sequence[object]],
    width: int,
    *,
    optional_columns: Sequence[str] = (),
    colored: bool = True,
    notes: Notes = (),
) -> list[str]:
    """Return the lines of a table fitted to `width`, dropping `optional_columns` as needed."""
    indexes = range(len(titles))
    visible = [i for i in indexes if any(str(row[i]) for row in rows)] or list(indexes)
    plain = [list(titles), *([printable(str(cell)) for cell in row] for row in rows)]
    widths = _column_widths(plain)
    for title in (name for name in optional_columns if name in titles):
        if sum(widths[i] + _GAP for i in visible) - _GAP > width and len(visible) > 1:
            visible = [i for i in visible if i != titles.index(title)]
    offset = sum(widths[i] + _GAP for i in visible[:-1])
    lines = []
    for number, row in enumerate(plain):
        cells = [row[i] for i in visible]
        styled = list(cells)
        if colored:
            styled = [_style_title(name) for name in cells]
            styled = [style_cell(rows[number - 1][i]) for i in visible] if number else styled
        first_line, continuation = _wrap_last_cell(cells[-1], width, offset)
        if first_line != cells[-1]:
            cells[-1] = styled[-1] = first_line
        lines += [_join_cells(cells, styled, [widths[i] for i in visible]), *continuation]
        lines += _notes_of(number, notes)
    return lines


def _notes_of(number: int, notes: Notes) -> Sequence[str]:
    return notes[number - 1] if number and notes else ()


def _style_title(text: str) -> str:
    return click.style(text, bold=True)


def _wrap_last_cell(text: str, width: int, offset: int) -> tuple[str, list[str]]:
    """Wrap a cell that starts at `offset`, and return its first line and continuation lines."""
    if offset + cell_len(text) <= width:
        return text, []
    min_width = max([_MIN_WRAP_WIDTH, *map(cell_len, text.split())])
    if offset and width - offset < min_width:  # too narrow: move the whole cell below the row
        return "", [
            _CONTINUATION_INDENT + line for line in wrap(text, width - len(_CONTINUATION_INDENT))
        ]
    first, *more = wrap(text, width - offset)
    return first, [" " * offset + line for line in more]


def wrap(text: str, width: int) -> list[str]:
    """Wrap text at spaces. A word that exceeds the width gets its own line."""
    line, *words = text.split() or [""]
    lines = [line]
    for word in words:
        if cell_len(longer := f"{lines[-1]} {word}") <= width:
            lines[-1] = longer
        else:
            lines.append(word)
    return lines


def _column_widths(cells: Sequence[Sequence[str]]) -> list[int]:
    return [max(map(cell_len, column)) for column in zip(*cells, strict=True)]


def _join_cells(plain: Sequence[str], styled: Sequence[str], widths: Sequence[int]) -> str:
    """Join the styled cells, padding each one according to the width of its plain text."""
    cells = zip(plain, styled, widths, strict=True)
    parts = [
        styled_text + " " * (width - cell_len(text) + _GAP) for text, styled_text, width in cells
    ]
    return "".join(parts).rstrip()

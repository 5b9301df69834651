"""Rows under titles, laid out for a terminal or for a pipe (pure).

A pipe gets every column, each cell whole: scripts read it. On a terminal, columns without a word in
them are left out; where the rest is too wide, those that can be spared go, in their order, and then
the last column is wrapped, between words alone: a name that is cut cannot be copied.
"""

from collections.abc import Iterable, Sequence
from typing import Final, Self

import click

_GAP: Final = 2
_LEAST_WIDTH: Final = 20  # a last column is not wrapped into less
_BELOW: Final = " " * 4
_CONTROLS: Final = {
    code: chr(code).encode("unicode_escape").decode()
    for codes in ((0, 0x20), (0x7F, 0xA0), (0x2028, 0x202F), (0x2066, 0x206A))
    for code in range(*codes)
}
"""What moves a cursor, sets a title, ends a line, or turns text around."""
_KEPT_IN_TEXT: Final = {code: seen for code, seen in _CONTROLS.items() if chr(code) not in "\n\t"}


def printable(text: str) -> str:
    """One line, its control characters written out: what others wrote may not steer a terminal."""
    return text.translate(_CONTROLS)


def printable_text(text: str) -> str:
    """As `printable`, for text of several lines."""
    return text.translate(_KEPT_IN_TEXT)


def cell_len(text: str) -> int:
    """How many places it takes on a terminal."""
    if text.isascii():
        return len(text)
    from rich.cells import cell_len as measured  # noqa: PLC0415  few tables have any other letter

    return measured(text)


class Colored(str):
    """Text whose first letters have a colour on a terminal; elsewhere it is a plain str."""

    __slots__ = ("color", "length")
    color: str
    length: int

    def __new__(cls, text: str, colour: str, rest: str = "") -> Self:
        made = super().__new__(cls, text + rest)
        made.color, made.length = colour, len(text)
        return made


def style_cell(cell: object) -> str:
    """As a terminal shows it, in its colour."""
    text = printable(str(cell))
    if not isinstance(cell, Colored) or not cell.color:
        return text
    return click.style(text[: cell.length], fg=cell.color) + text[cell.length :]


def format_for_pipe(titles: Sequence[str], rows: Iterable[Sequence[object]]) -> list[str]:
    """Every column, as wide as it has to be."""
    cells = [list(titles), *([printable(str(cell)) for cell in row] for row in rows)]
    return [_line(row, row, _widths(cells)) for row in cells]


def format_for_terminal(
    titles: Sequence[str],
    rows: Sequence[Sequence[object]],
    width: int,
    *,
    optional_columns: Sequence[str] = (),
    colored: bool = True,
) -> list[str]:
    """What fits into this width; `spare` are titles that can be left out, in this order."""
    every = range(len(titles))
    kept = [i for i in every if any(str(row[i]) for row in rows)] or list(every)
    plain = [list(titles), *([printable(str(cell)) for cell in row] for row in rows)]
    widths = _widths(plain)
    for title in (one for one in optional_columns if one in titles):
        if sum(widths[i] + _GAP for i in kept) - _GAP > width and len(kept) > 1:
            kept = [i for i in kept if i != titles.index(title)]
    begin = sum(widths[i] + _GAP for i in kept[:-1])
    lines = []
    for number, row in enumerate(plain):
        shown = [row[i] for i in kept]
        looks = list(shown)
        if colored:
            looks = [_title(one) for one in shown]
            looks = [style_cell(rows[number - 1][i]) for i in kept] if number else looks
        here, below = _parted(shown[-1], width, begin)
        if here != shown[-1]:
            shown[-1] = looks[-1] = here
        lines += [_line(shown, looks, [widths[i] for i in kept]), *below]
    return lines


def _title(text: str) -> str:
    return click.style(text, bold=True)


def _parted(text: str, width: int, begin: int) -> tuple[str, list[str]]:
    """What stands in the last column, which begins there, and the lines below it."""
    if begin + cell_len(text) <= width:
        return text, []
    least = max([_LEAST_WIDTH, *map(cell_len, text.split())])
    if begin and width - begin < least:  # no room beside the others: all of it goes below them
        return "", [_BELOW + one for one in _wrapped(text, width - len(_BELOW))]
    first, *more = _wrapped(text, width - begin)
    return first, [" " * begin + one for one in more]


def _wrapped(text: str, width: int) -> list[str]:
    """Lines of whole words; one that is wider than a line has its own."""
    line, *words = text.split() or [""]
    lines = [line]
    for word in words:
        if cell_len(longer := f"{lines[-1]} {word}") <= width:
            lines[-1] = longer
        else:
            lines.append(word)
    return lines


def _widths(cells: Sequence[Sequence[str]]) -> list[int]:
    return [max(map(cell_len, column)) for column in zip(*cells, strict=True)]


def _line(plain: Sequence[str], looks: Sequence[str], widths: Sequence[int]) -> str:
    """Cells as they look, filled up by what they measure; nothing behind the last."""
    cells = zip(plain, looks, widths, strict=True)
    parts = [look + " " * (width - cell_len(text) + _GAP) for text, look, width in cells]
    return "".join(parts).rstrip()

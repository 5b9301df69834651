"""Write a man page for each command from its help: python -m docs.man_pages DIRECTORY"""

import sys
from collections.abc import Iterable
from pathlib import Path
from typing import Final

import click

from docs.generate import contexts
from swarmd import __version__
from swarmd.cli.main import main as swarmd
from swarmd.ctl.main import main as swarmctl

_ESCAPES: Final = str.maketrans(
    {"\\": r"\e", "-": r"\-", "'": r"\(aq", "`": r"\(ga", "~": r"\(ti", "^": r"\(ha"}
    | {"|": r"|\:"}  # allow a line break in a list of choices
)
_WIDTH: Final = 1000  # man wraps the lines, so summaries need not be shortened


def _escape(text: str) -> str:
    """Return text that roff prints literally, also at the start of a line."""
    return "\n".join(rf"\&{line}" for line in text.translate(_ESCAPES).splitlines())


class _RoffFormatter(click.HelpFormatter):
    """Write the parts of a command's help as man macros."""

    def add(self, *lines: str) -> None:
        self.buffer.extend(f"{line}\n" for line in lines)

    def write(self, string: str) -> None:
        """Write preformatted text, such as an example."""
        self.add(".nf", _escape(string.removeprefix("  ")), ".fi")

    def write_usage(self, prog: str, args: str = "", prefix: str | None = None) -> None:  # noqa: ARG002
        self.add(".SH SYNOPSIS", rf"\fB{_escape(prog)}\fR {_escape(args)}", ".SH DESCRIPTION")

    def write_heading(self, heading: str) -> None:
        self.add(f".SH {_escape(heading.upper())}")

    def write_paragraph(self) -> None:
        """Do nothing, because each macro starts its own paragraph."""

    def write_text(self, text: str) -> None:
        for paragraph in text.split("\n\n"):
            self.add(".PP")
            if paragraph.startswith("\b\n"):  # Click's mark for text that must not be wrapped
                self.add(".nf", _escape(paragraph.removeprefix("\b\n")), ".fi")
            else:
                self.add(_escape(" ".join(paragraph.split())))

    def write_dl(self, rows: Iterable[tuple[str, str]], *_: int, **__: int) -> None:
        for term, definition in rows:
            self.add(".TP", rf"\fB{_escape(term)}\fR", _escape(" ".join(definition.split())))


def _name(ctx: click.Context) -> str:
    return f"{_name(ctx.parent)}-{ctx.info_name}" if ctx.parent else str(ctx.info_name)


def render(ctx: click.Context, related: Iterable[click.Context]) -> str:
    """Return a command's man page, with references to the pages of related commands."""
    page = _RoffFormatter(width=_WIDTH)
    summary = ctx.command.get_short_help_str(_WIDTH).removesuffix(".")
    page.add(f'.TH {_name(ctx).upper()} 1 "" "swarmd {__version__}" "swarmd manual"')
    page.add(".nh", ".ad l")  # a hyphenated flag cannot be copied
    page.add(".SH NAME", rf"{_name(ctx).translate(_ESCAPES)} \- {summary.translate(_ESCAPES)}")
    ctx.command.format_help(ctx, page)
    page.add(".SH SEE ALSO", ",\n".join(rf"\fB{_escape(_name(other))}\fR(1)" for other in related))
    return page.getvalue()


def write_pages(directory: Path) -> None:
    """Write the pages of swarmd, swarmctl and all their commands."""
    directory.mkdir(parents=True, exist_ok=True)
    commands = [*contexts(swarmd, "swarmd"), *contexts(swarmctl, "swarmctl")]
    for ctx in commands:
        related = [other for other in commands if ctx is other.parent or other is ctx.parent]
        (directory / f"{_name(ctx)}.1").write_text(render(ctx, related), encoding="utf-8")


if __name__ == "__main__":
    write_pages(Path(sys.argv[1]))

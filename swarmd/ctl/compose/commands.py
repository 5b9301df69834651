"""Split a `command` or an `entrypoint` that is written as one string.

No shell is involved. `docker stack` drops a comment. Compose has no comments, keeps `$(...)` and
backticks in one argument, and reads the escapes for a line feed and a tab.
"""

import re
from collections.abc import Iterator
from typing import Final

from swarmd.ctl.compose.errors import ComposeError

_QUOTED: Final = r"""\\(?P<escaped>.)|'(?P<single>[^']*)'|"(?P<double>(?:\\.|[^"\\])*+)" """
_STACK_PIECE: Final = re.compile(
    rf"""(?P<space>\s+)|{_QUOTED}|(?P<plain>[^\s'"\\]+)""", re.VERBOSE | re.DOTALL
)
_COMPOSE_PIECE: Final = re.compile(
    rf"""(?P<space>[ \t\r\n]+)|{_QUOTED}
    |(?P<group>`(?:\\.|[^`\\])*+`|\$\((?:\\.|[^()\\])*+\))
    |(?P<plain>[^ \t\r\n'"\\`$]+|[`$])""",
    re.VERBOSE | re.DOTALL,
)
_ESCAPE: Final = re.compile(r"\\(.)", re.DOTALL)
_OPERATOR: Final = re.compile("[;&|<>]+")


def split(text: str, *, as_compose: bool = False) -> list[str]:
    """Return the arguments, or raise ComposeError."""
    escapes = {"n": "\n", "t": "\t"} if as_compose else {}

    def unquote(piece: re.Match[str]) -> str:
        if piece.lastgroup in ("escaped", "double"):
            inner = piece["double"] if piece.lastgroup == "double" else piece[0]
            return _ESCAPE.sub(lambda match: escapes.get(match[1], match[1]), inner)
        return piece["single"] if piece.lastgroup == "single" else piece[0]

    return ["".join(map(unquote, word)) for word in _words(text, as_compose=as_compose)]


def find_operator(text: str, *, as_compose: bool = False) -> str:
    """Return the first shell operator outside quotes, or "". Raise ComposeError as `split` does."""
    for word in _words(text, as_compose=as_compose):
        for piece in word:
            if match := _OPERATOR.search(piece["plain"] or ""):
                return match[0]
    return ""


def _words(text: str, *, as_compose: bool) -> Iterator[list[re.Match[str]]]:
    """Yield the quoted and unquoted pieces of each argument."""
    pattern = _COMPOSE_PIECE if as_compose else _STACK_PIECE
    word: list[re.Match[str]] = []
    position = 0
    while position < len(text):
        if text[position] == "#" and not (word or as_compose):
            position = text.find("\n", position) + 1 or len(text)
            continue
        if (piece := pattern.match(text, position)) is None:
            raise ComposeError("unterminated quote: close it, or use a list of arguments")
        position = piece.end()
        if not piece["space"]:
            word.append(piece)
        elif word:
            yield word
            word = []
    if word:
        yield word

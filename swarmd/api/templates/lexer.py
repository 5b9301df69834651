"""Splits a template into text and actions, and actions into tokens."""

import re
from collections.abc import Iterator
from dataclasses import dataclass
from typing import Final

from swarmd.api.templates.budget import Budget
from swarmd.api.templates.errors import TemplateError

_BLANKS: Final = " \t\r\n"  # others are text to Go, and stay
_OPEN: Final = re.compile(rf"\{{\{{(?:-(?=[{_BLANKS}]))?")
_CLOSE: Final = re.compile(rf"(?:[{_BLANKS}]+-)?\}}\}}")
_TOKEN: Final = re.compile(
    r"""(?P<space>[ \t\r\n]+)
      | (?P<field>\.[^\W\d]\w*)
      | (?P<number>[+-]?\.?\d[\w.]*(?:(?<=[eEpP])[+-]\d+)?)
      | (?P<dot>\.)
      | (?P<variable>\$\w*)
      | (?P<string>"(?:\\.|[^"\\\n])*"|`[^`]*`)
      | (?P<char>'(?:\\.|[^'\\\n])+')
      | (?P<word>[^\W\d]\w*)
      | (?P<sign>:=|[=|(),])""",
    re.VERBOSE,
)


@dataclass(slots=True)
class Token:
    """A token of an action; `kind` is the name of its group in the pattern above."""

    kind: str
    text: str
    at: int

    @property
    def end(self) -> int:
        """Position after the token."""
        return self.at + len(self.text)


@dataclass(slots=True)
class Action:
    """The inside of {{ and }}, read from left to right."""

    tokens: list[Token]
    source: str
    start: int
    next: int = 0

    def peek(self) -> Token | None:
        """The next token, without taking it."""
        return self.tokens[self.next] if self.next < len(self.tokens) else None

    def take(self, kind: str, text: str = "") -> Token | None:
        """Take the next token if it has that kind (and text)."""
        token = self.peek()
        if token is None or token.kind != kind or (text and token.text != text):
            return None
        self.next += 1
        return token

    def skip_space(self) -> None:
        """Skip white space."""
        self.take("space")

    def keyword(self) -> str:
        """The keyword at its start; empty if there is none."""
        token = self.peek()
        return token.text if token is not None and token.kind == "word" else ""

    def error(self, fault: str) -> TemplateError:
        """An error with the line of this action."""
        line = self.source.count("\n", 0, self.start) + 1
        return TemplateError(f"template: expansion:{line}: {fault}")


def tokenize(source: str, budget: Budget) -> Iterator[str | Action]:
    """The template's texts and actions in order. Comments are dropped, but trim spaces too."""
    at, trims = 0, False
    while found := _OPEN.search(source, at):
        text = source[at : found.start()].lstrip(_BLANKS) if trims else source[at : found.start()]
        yield text.rstrip(_BLANKS) if found[0].endswith("-") else text
        inside = found.end() + (1 if found[0].endswith("-") else 0)
        if source.startswith("/*", inside):
            at, trims = _comment(source, inside)
        else:
            action, at, trims = _action(source, found.end(), budget)
            yield action
    yield source[at:].lstrip(_BLANKS) if trims else source[at:]


def _comment(source: str, start: int) -> tuple[int, bool]:
    end = source.find("*/", start)
    if end < 0:
        raise Action([], source, start).error("unclosed comment")
    close = _CLOSE.match(source, end + 2)
    if close is None:
        raise Action([], source, end).error("comment ends before closing delimiter")
    return close.end(), "-" in close[0]


def _action(source: str, start: int, budget: Budget) -> tuple[Action, int, bool]:
    tokens: list[Token] = []
    action, at = Action(tokens, source, start), start
    while not (close := _CLOSE.match(source, at)):
        budget.step()
        token = _TOKEN.match(source, at)
        if token is None:
            raise action.error(_unlexable(source, at))
        tokens.append(Token(str(token.lastgroup), token[0], at))
        at = token.end()
    action.skip_space()
    return action, close.end(), "-" in close[0]


def _unlexable(source: str, at: int) -> str:
    if at == len(source):
        return "unclosed action"
    if source[at] in "\"'`":
        return "unterminated quoted string"
    return f"unexpected bad character U+{ord(source[at]):04X} {source[at]!r} in command"

"""Splits a template into text and actions, and actions into tokens."""

import re
from collections.abc import Iterator
from dataclasses import dataclass
from typing import Final

from swarmd.rules.templates.budget import Budget
from swarmd.rules.templates.errors import TemplateError

_WHITESPACE: Final = " \t\r\n"  # Go does not trim any other whitespace
_OPEN: Final = re.compile(rf"\{{\{{(?:-(?=[{_WHITESPACE}]))?")
_CLOSE: Final = re.compile(rf"(?:[{_WHITESPACE}]+-)?\}}\}}")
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
    """The tokens between {{ and }}, with a read position."""

    tokens: list[Token]
    source: str
    start: int
    next: int = 0

    def peek(self) -> Token | None:
        """Return the next token without consuming it."""
        return self.tokens[self.next] if self.next < len(self.tokens) else None

    def take(self, kind: str, text: str = "") -> Token | None:
        """Consume and return the next token if it matches `kind` and, if given, `text`."""
        token = self.peek()
        if token is None or token.kind != kind or (text and token.text != text):
            return None
        self.next += 1
        return token

    def skip_space(self) -> None:
        """Skip white space."""
        self.take("space")

    def keyword(self) -> str:
        """Return the keyword that starts the action, or "" if there is none."""
        token = self.peek()
        return token.text if token is not None and token.kind == "word" else ""

    def error(self, fault: str) -> TemplateError:
        """Return a TemplateError that includes the line number of this action."""
        line = self.source.count("\n", 0, self.start) + 1
        return TemplateError(f"template: expansion:{line}: {fault}")


def tokenize(source: str, budget: Budget) -> Iterator[str | Action]:
    """Yield text and actions in order. Comments are dropped, but their trim markers apply."""
    position, trims = 0, False
    while match := _OPEN.search(source, position):
        text = (
            source[position : match.start()].lstrip(_WHITESPACE)
            if trims
            else source[position : match.start()]
        )
        yield text.rstrip(_WHITESPACE) if match[0].endswith("-") else text
        inside = match.end() + (1 if match[0].endswith("-") else 0)
        if source.startswith("/*", inside):
            position, trims = _skip_comment(source, inside)
        else:
            action, position, trims = _scan_action(source, match.end(), budget)
            yield action
    yield source[position:].lstrip(_WHITESPACE) if trims else source[position:]


def _skip_comment(source: str, start: int) -> tuple[int, bool]:
    end = source.find("*/", start)
    if end < 0:
        raise Action([], source, start).error("unclosed comment")
    close = _CLOSE.match(source, end + 2)
    if close is None:
        raise Action([], source, end).error("comment ends before closing delimiter")
    return close.end(), "-" in close[0]


def _scan_action(source: str, start: int, budget: Budget) -> tuple[Action, int, bool]:
    tokens: list[Token] = []
    action, position = Action(tokens, source, start), start
    while not (close := _CLOSE.match(source, position)):
        budget.step()
        token = _TOKEN.match(source, position)
        if token is None:
            raise action.error(_describe_bad_token(source, position))
        tokens.append(Token(str(token.lastgroup), token[0], position))
        position = token.end()
    action.skip_space()
    return action, close.end(), "-" in close[0]


def _describe_bad_token(source: str, position: int) -> str:
    if position == len(source):
        return "unclosed action"
    if source[position] in "\"'`":
        return "unterminated quoted string"
    return f"unexpected bad character U+{ord(source[position]):04X} {source[position]!r} in command"

"""Expand `${NAME}` and its default forms in the values of a `.env` file.

Unlike in a Compose file, any other `$` is literal, because passwords and hashes contain it.
"""

import re
from collections.abc import Callable, Iterator, Mapping
from dataclasses import dataclass
from typing import Final

from swarmd.errors import InvalidArgumentError

MAX_DEPTH: Final = 16
_MAX_INSERTED_CHARS: Final = 4 << 20
_ESCAPE: Final = re.compile(r'\\(?P<escape>[nrt"\\$])')
_REFERENCE: Final = re.compile(
    r"(?P<literal>\$)?\$\{(?P<name>[A-Za-z0-9_]++)(?:\}|(?P<operator>:?[-+?]))"
)
_ESCAPE_OR_REFERENCE: Final = re.compile(f"{_ESCAPE.pattern}|{_REFERENCE.pattern}")
_CONTROL_CHARACTERS: Final = {"n": "\n", "r": "\r", "t": "\t"}


@dataclass(slots=True)
class Expander:
    """The expansion of one file."""

    variables: Mapping[str, str]
    on_unset: Callable[[str], object] | None = None
    """Receives each undefined name, which becomes empty. Without it, the reference is kept."""
    _inserted: int = 0

    def expand(self, text: str, *, is_quoted: bool) -> str:
        """Return a value that has double quotes or none, or raise InvalidArgumentError."""
        pattern, closing = _ESCAPE_OR_REFERENCE if is_quoted else _REFERENCE, _match_braces(text)

        def parts(position: int, limit: int, depth: int) -> Iterator[str]:
            if depth > MAX_DEPTH:
                raise InvalidArgumentError(f"variables are nested more than {MAX_DEPTH} deep")
            while match := pattern.search(text, position, limit):
                yield text[position : match.start()]
                position, end = match.end(), closing.get(match.start("name"))
                if end is None:  # an escape, or a reference that is never closed
                    yield unescape(match[0])
                elif match["literal"]:
                    yield match[0][1:]
                elif (value := self._resolve(match, parts(position, end, depth + 1))) is None:
                    yield match[0]
                else:
                    yield value
                    position = end + 1
            yield text[position:limit]

        return "".join(parts(0, len(text), 0))

    def _resolve(self, match: re.Match[str], operand: Iterator[str]) -> str | None:
        """Return the value of a reference, or None to keep it as it is."""
        name, operator = match["name"], match["operator"] or ""
        value = self.variables.get(name)
        if uses_operand(operator, value):
            if not operator.endswith("?"):
                return "".join(operand)
            if self.on_unset is None:
                return None
            raise InvalidArgumentError(f"the variable {name} must be set: define it earlier")
        if value is None and not operator:
            if self.on_unset is None:
                return None
            self.on_unset(name)
        self._inserted += len(value or "")
        if self._inserted > _MAX_INSERTED_CHARS:
            raise InvalidArgumentError(
                f"variables expand to more than {_MAX_INSERTED_CHARS >> 20} MiB;"
                " pass large values as files"
            )
        return value or ""


def uses_operand(operator: str | None, value: str | None) -> bool:
    """Return whether the text after the operator replaces the variable's value."""
    if not operator:
        return False
    is_missing = not value if operator.startswith(":") else value is None
    return is_missing != operator.endswith("+")


def unescape(text: str) -> str:
    """Replace the escape sequences of a value in double quotes."""
    return _ESCAPE.sub(lambda match: _CONTROL_CHARACTERS.get(match[1], match[1]), text)


def _match_braces(text: str) -> dict[int, int]:
    """Map the position after each opening brace to that of its closing brace."""
    opened, closing = [], {}
    for brace in re.finditer("[{}]", text):
        if brace[0] == "{":
            opened.append(brace.end())
        elif opened:
            closing[opened.pop()] = brace.start()
    return closing

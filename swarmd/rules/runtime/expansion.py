"""Expand `${NAME}` and its default forms in the values of a `.env` file.

Unlike in a Compose file, any other `$` is literal, because passwords and hashes contain it.
"""

import re
from collections.abc import Callable, Mapping
from dataclasses import dataclass
from functools import partial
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
        pattern = _ESCAPE_OR_REFERENCE if is_quoted else _REFERENCE
        closing = _match_braces(text)

        def expand_range(position: int, limit: int, depth: int) -> str:
            if depth > MAX_DEPTH:
                raise InvalidArgumentError(f"variables are nested more than {MAX_DEPTH} deep")
            parts = []
            while match := pattern.search(text, position, limit):
                parts.append(text[position : match.start()])
                position = match.end()
                end = closing.get(match.start("name"))
                if end is None:  # an escape, or a reference that is never closed
                    parts.append(unescape(match[0]))
                    continue
                if match["literal"]:  # $${NAME} stands for ${NAME}
                    parts.append(match[0].removeprefix("$"))
                    continue
                expand_operand = partial(expand_range, position, end, depth + 1)
                value = self._resolve(match["name"], match["operator"], expand_operand)
                if value is None:
                    parts.append(match[0])
                else:
                    parts.append(value)
                    position = end + 1
            parts.append(text[position:limit])
            return "".join(parts)

        return expand_range(0, len(text), 0)

    def _resolve(
        self, name: str, operator: str | None, expand_operand: Callable[[], str]
    ) -> str | None:
        """Return the value of a reference, or None to keep it as it is.

        In `${PORT:-80}`, the operator is `:-` and the operand is `80`.
        """
        value = self.variables.get(name)
        if operator and uses_operand(operator, value):
            if not operator.endswith("?"):
                return expand_operand()
            if self.on_unset is None:
                return None
            raise InvalidArgumentError(f"the variable {name} must be set: define it earlier")
        if value is not None:
            self._count_inserted(value)
            return value
        if operator:  # ${NAME+text} is empty without the variable
            return ""
        if self.on_unset is None:
            return None
        self.on_unset(name)
        return ""

    def _count_inserted(self, value: str) -> None:
        """Limit the total size, which grows exponentially if each value repeats the last one."""
        self._inserted += len(value)
        if self._inserted > _MAX_INSERTED_CHARS:
            raise InvalidArgumentError(
                f"variables expand to more than {_MAX_INSERTED_CHARS >> 20} MiB;"
                " pass large values as files"
            )


def uses_operand(operator: str | None, value: str | None) -> bool:
    """Return whether the text after the operator replaces the variable's value."""
    if not operator:
        return False
    # After a colon, an empty variable counts as unset.
    is_set = bool(value) if operator.startswith(":") else value is not None
    return is_set if operator.endswith("+") else not is_set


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

"""Go's fmt.Sprintf for template values.

A directive has the form `%[flags][width][.precision]verb`. A width or precision of `*` consumes the
next argument, and `[n]` before a `*` or the verb selects argument n. As in Go, a mismatch between
directives and arguments is reported in the output instead of raising an error.
"""

import re
from typing import Final

from swarmd.rules.templates.fields import Field, TooWideError, format_value
from swarmd.rules.templates.values import Struct, kind_of

_INDEX: Final = r"\[(?:[^\]]*\])?"
_VERB: Final = re.compile(
    rf"%(?P<flags>[-+# 0]*)(?P<first>{_INDEX})?(?P<width>\*|[0-9]*)"
    rf"(?P<dot>\.(?P<second>{_INDEX})?(?P<precision>\*|[0-9]*))?(?P<third>{_INDEX})?(?P<verb>.)?",
    re.DOTALL | re.ASCII,
)


def printf(form: object, *values: object) -> str:
    """Format the values; raises TypeError, or ValueError for an excessive width."""
    if not isinstance(form, str):
        raise TypeError(f"wrong type for value; expected string; got {kind_of(form)}")
    return _Sprintf(values).format(form)


def _count_values(value: object) -> int:
    """Count the nested values, each of which is padded to the field width."""
    if isinstance(value, Struct):
        value = list(value.fields.values())
    if isinstance(value, dict):
        value = [*value, *value.values()]
    return max(1, sum(map(_count_values, value))) if isinstance(value, list) else 1


class _Sprintf:
    """The state of one printf call: its arguments and the position of the next one."""

    def __init__(self, values: tuple[object, ...]) -> None:
        self._values = values
        self._next = 0
        self._is_reordered = False
        self._index_is_valid = True  # for the current directive
        self._remaining_width = Field.MAX_WIDTH  # a short format can request a lot of padding

    def format(self, form: str) -> str:
        text = _VERB.sub(self._format_directive, form)
        rest = self._values[self._next :]
        if self._is_reordered or not rest:
            return text
        extra = ", ".join(f"{kind_of(value)}={format_value(Field(), 'v', value)}" for value in rest)
        return f"{text}%!(EXTRA {extra})"

    def _format_directive(self, match: re.Match[str]) -> str:
        self._index_is_valid = True
        field, errors = self._parse_field(match)
        verb = match["verb"]
        if verb is None:
            return f"{errors}%!(NOVERB)"
        if verb == "%":
            return f"{errors}%"
        if not self._index_is_valid:
            return f"{errors}%!{verb}(BADINDEX)"
        if self._next >= len(self._values):
            return f"{errors}%!{verb}(MISSING)"
        value = self._values[self._next]
        self._next += 1
        self._spend(((field.width or 0) + (field.precision or 0)) * _count_values(value))
        return errors + format_value(field, verb, value)

    def _parse_field(self, match: re.Match[str]) -> tuple[Field, str]:
        field, errors = Field(frozenset(match["flags"])), ""
        has_index = self._apply_index(match["first"])
        if match["width"] == "*":
            width, has_index = self._next_integer(), False
            errors += "" if width is not None else "%!(BADWIDTH)"
            field = field.with_width(width)
        elif match["width"]:
            self._index_is_valid &= not has_index  # an index must precede the verb or a *
            field = field.with_width(int(match["width"]))
        if match["dot"]:
            self._index_is_valid &= not has_index
            has_index = self._apply_index(match["second"])
            precision: int | None = int(match["precision"].strip("*") or 0)
            if match["precision"] == "*":
                precision, has_index = self._next_integer(), False
                errors += "" if precision is not None else "%!(BADPREC)"
            field = field.with_precision(precision)
        if not has_index:
            self._apply_index(match["third"])
        return field, errors

    def _spend(self, characters: int) -> None:
        self._remaining_width -= characters
        if self._remaining_width < 0:
            raise TooWideError

    def _apply_index(self, index: str | None) -> bool:
        """Select argument n for an `[n]` index, and return whether there was an index."""
        if index is None:
            return False
        self._is_reordered = True
        number = index[1:-1]
        if re.fullmatch("[0-9]{1,7}", number) and 0 < int(number) <= len(self._values):
            self._next = int(number) - 1
        else:
            self._index_is_valid = False
        return True

    def _next_integer(self) -> int | None:
        """Consume the argument for a `*`. Return None if it is missing or invalid."""
        if self._next >= len(self._values):
            return None
        value = self._values[self._next]
        self._next += 1
        return value if type(value) is int and abs(value) <= Field.MAX_WIDTH else None

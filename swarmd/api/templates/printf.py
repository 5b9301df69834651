"""Go's Sprintf, for the values that templates have.

    %[flags][width][.precision]verb       width and precision may be * (the next value);
                                          [n] before one of them, or the verb, chooses a value

As in Go, what does not fit shows up in the text, and is not an error.
"""

import re
from typing import Final

from swarmd.api.templates.fields import Field, TooWideError, format_value
from swarmd.api.templates.values import Struct, kind_of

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
    return _Sprintf(values).fill_in(form)


def _parts(value: object) -> int:
    """The number of values inside: each is padded to the field's width."""
    if isinstance(value, Struct):
        value = list(value.fields.values())
    if isinstance(value, dict):
        value = [*value, *value.values()]
    return max(1, sum(map(_parts, value))) if isinstance(value, list) else 1


class _Sprintf:
    """The values, and the position of the next one."""

    def __init__(self, values: tuple[object, ...]) -> None:
        self._values = values
        self._next = 0
        self._is_reordered = False
        self._is_sound = True  # of the verb at hand: its index names a value
        self._room = Field.MAX_WIDTH  # a few characters can ask for a million blanks

    def fill_in(self, form: str) -> str:
        made = _VERB.sub(self._put, form)
        rest = self._values[self._next :]
        if self._is_reordered or not rest:
            return made
        extra = ", ".join(f"{kind_of(value)}={format_value(Field(), 'v', value)}" for value in rest)
        return f"{made}%!(EXTRA {extra})"

    def _put(self, found: re.Match[str]) -> str:
        self._is_sound = True
        field, faults = self._field(found)
        verb = found["verb"]
        if verb is None:
            return f"{faults}%!(NOVERB)"
        if verb == "%":
            return f"{faults}%"
        if not self._is_sound:
            return f"{faults}%!{verb}(BADINDEX)"
        if self._next >= len(self._values):
            return f"{faults}%!{verb}(MISSING)"
        value = self._values[self._next]
        self._next += 1
        self._spend(((field.width or 0) + (field.precision or 0)) * _parts(value))
        return faults + format_value(field, verb, value)

    def _field(self, found: re.Match[str]) -> tuple[Field, str]:
        field, faults = Field(frozenset(found["flags"])), ""
        is_chosen = self._choose(found["first"])
        if found["width"] == "*":
            width, is_chosen = self._number(), False
            faults += "" if width is not None else "%!(BADWIDTH)"
            field = field.with_width(width)
        elif found["width"]:
            self._is_sound &= not is_chosen  # an index stands before the verb, or before a *
            field = field.with_width(int(found["width"]))
        if found["dot"]:
            self._is_sound &= not is_chosen
            is_chosen = self._choose(found["second"])
            precision: int | None = int(found["precision"].strip("*") or 0)
            if found["precision"] == "*":
                precision, is_chosen = self._number(), False
                faults += "" if precision is not None else "%!(BADPREC)"
            field = field.with_precision(precision)
        if not is_chosen:
            self._choose(found["third"])
        return field, faults

    def _spend(self, characters: int) -> None:
        self._room -= characters
        if self._room < 0:
            raise TooWideError

    def _choose(self, index: str | None) -> bool:
        """[n] makes the nth value the next one."""
        if index is None:
            return False
        self._is_reordered = True
        number = index[1:-1]
        if re.fullmatch("[0-9]{1,7}", number) and 0 < int(number) <= len(self._values):
            self._next = int(number) - 1
        else:
            self._is_sound = False
        return True

    def _number(self) -> int | None:
        """The next value, for a *; None if it is not a sensible number."""
        if self._next >= len(self._values):
            return None
        value = self._values[self._next]
        self._next += 1
        return value if type(value) is int and abs(value) <= Field.MAX_WIDTH else None

"""The forms that a value of a compose file may take, and its canonical form (pure).

A shape reads a value: it checks its type, and turns every short way to write it into the long
one, so that what comes after knows one form alone. format.py is built of them.
"""
# ruff: noqa: ARG002 - shapes are called alike; some have nothing to note

import difflib
import math
import re
from collections.abc import Callable, Mapping
from dataclasses import dataclass, field
from decimal import Decimal
from typing import Any, Final, Protocol

import click

from swarmd.api import times
from swarmd.ctl.compose.errors import ComposeError, KeyPath, excerpt
from swarmd.ctl.compose.variables import Interpolated
from swarmd.ctl.values import parse_bytes

INT64_MAX: Final = (1 << 63) - 1
_FEW: Final = 12
_GO_PLAIN: Final = range(-4, 6)
"""Go prints a float with such an exponent in plain decimals."""
_FLAGS: Final = dict.fromkeys(("y", "yes", "true", "on"), True) | dict.fromkeys(
    ("n", "no", "false", "off"), False
)


@dataclass(slots=True)
class Diagnostics:
    """Keys of a file that have no effect, with the places where they are used.

    `unset` are variables without a value, each with the file and line that wants it first.
    """

    ignored: dict[str, list[KeyPath]] = field(default_factory=dict)
    unset: dict[str, str] = field(default_factory=dict)


class Validator(Protocol):
    """`wanted` names the type in messages; `read` raises ComposeError."""

    @property
    def expected(self) -> str: ...

    def read(self, value: Any, place: KeyPath, notes: Diagnostics) -> Any: ...


def type_error(shape: Validator, value: Any, place: KeyPath) -> ComposeError:
    """… must be a list, not text."""
    hint = ""
    if shape.expected.startswith("text") and isinstance(value, bool | int | float):
        hint = ": put it in quotes"
    return ComposeError(f"must be {shape.expected}, not {_kind(value)}{hint}", place)


def _kind(value: Any) -> str:
    if value is None:
        return "nothing"
    if isinstance(value, bool | int | float):
        return excerpt(str(value).lower())
    if isinstance(value, str):
        return f"the text {excerpt(value)!r}"
    return "a list" if isinstance(value, list) else "a mapping"


def convert_at(turn: Callable[[Any], Any], value: Any, place: KeyPath) -> Any:
    """The canonical form of the value; a ComposeError gets the place."""
    try:
        return turn(value)
    except ComposeError as error:
        raise ComposeError(error.reason, (*place, *error.key_path)) from error


@dataclass(frozen=True, slots=True)
class Text:
    """Text; one of `choices` if there are any, in any case if `folded`."""

    choices: tuple[str, ...] = ()
    ignore_case: bool = False
    pattern: str = ""

    @property
    def expected(self) -> str:
        return f"one of {', '.join(self.choices)}" if self.choices else "text"

    def read(self, value: Any, place: KeyPath, notes: Diagnostics) -> str:
        if not isinstance(value, str):
            raise type_error(self, value, place)
        text = value.lower() if self.ignore_case else str(value)
        if self.choices and text not in self.choices:
            raise type_error(self, value, place)
        if self.pattern and not re.fullmatch(self.pattern, text, re.ASCII):
            raise ComposeError(f"{excerpt(text)!r} is not a valid name here", place)
        if "\0" in text:
            raise ComposeError("holds a zero byte", place)
        return text


@dataclass(frozen=True, slots=True)
class Integer:
    """An integer, also in quotes, as Compose writes ports; a leading 0 means octal."""

    minimum: int = 0
    maximum: int = INT64_MAX

    @property
    def expected(self) -> str:
        return "a whole number"

    def read(self, value: Any, place: KeyPath, notes: Diagnostics) -> int:
        if isinstance(value, str) and re.fullmatch(r"-?[0-9]{1,20}", value, re.ASCII):
            value = int(value, 8 if re.fullmatch("0[0-7]+", value) else 10)
        if isinstance(value, float) and value.is_integer():  # 2.0, as programs write it
            value = int(value)
        if not isinstance(value, int) or isinstance(value, bool):
            raise type_error(self, value, place)
        if not self.minimum <= value <= self.maximum:
            raise ComposeError(
                f"must be between {self.minimum} and {self.maximum}, not {value}", place
            )
        return value


@dataclass(frozen=True, slots=True)
class Number:
    """Any finite number."""

    @property
    def expected(self) -> str:
        return "a number"

    def read(self, value: Any, place: KeyPath, notes: Diagnostics) -> float:
        if isinstance(value, Interpolated):
            try:
                value = float(value)
            except ValueError as error:
                raise type_error(self, value, place) from error
        if not isinstance(value, int | float) or isinstance(value, bool):
            raise type_error(self, value, place)
        if not math.isfinite(value):
            raise type_error(self, value, place)
        return value


@dataclass(frozen=True, slots=True)
class Boolean:
    """true or false; from a variable, also yes, no, on and off."""

    @property
    def expected(self) -> str:
        return "true or false"

    def read(self, value: Any, place: KeyPath, notes: Diagnostics) -> bool:
        if isinstance(value, Interpolated):
            value = _FLAGS.get(value.lower(), value)
        if not isinstance(value, bool):
            raise type_error(self, value, place)
        return value


@dataclass(frozen=True, slots=True)
class Duration:
    """A duration as Go writes it; kept as text."""

    @property
    def expected(self) -> str:
        return "a duration such as 10s or 1m30s"

    def read(self, value: Any, place: KeyPath, notes: Diagnostics) -> str:
        if not isinstance(value, str):
            raise type_error(self, value, place)
        try:
            times.read_duration(value)
        except ValueError as error:
            raise ComposeError(f"{excerpt(value)!r} is {error}", place) from error
        return str(value)


@dataclass(frozen=True, slots=True)
class Size:
    """A size as a number, or as text with a unit; the canonical form is a number of bytes."""

    @property
    def expected(self) -> str:
        return "a size such as 512M or 1.5G"

    def read(self, value: Any, place: KeyPath, notes: Diagnostics) -> int:
        if isinstance(value, str):
            try:
                value = parse_bytes(value, "")
            except click.BadParameter as error:
                raise type_error(self, value, place) from error
        if not isinstance(value, int) or isinstance(value, bool):
            raise type_error(self, value, place)
        if not 0 <= value <= INT64_MAX:
            raise ComposeError(f"must be between 0 and {INT64_MAX} bytes", place)
        return value


@dataclass(frozen=True, slots=True)
class ListOf:
    """A list. `single` accepts one text as a list of one; `spread` expands an item to several."""

    item: Validator
    single: bool = False
    expand: Callable[[Any], list[Any]] | None = None

    @property
    def expected(self) -> str:
        return "text or a list" if self.single else "a list"

    def read(self, value: Any, place: KeyPath, notes: Diagnostics) -> list[Any]:
        if value is None:  # its entries may all be comments
            return []
        if self.single and isinstance(value, str):
            return [self.item.read(value, place, notes)]
        if not isinstance(value, list):
            raise type_error(self, value, place)
        return [
            self.item.read(one, (*place, index), notes)
            for index, given in enumerate(value)
            for one in self._several(given, (*place, index))
        ]

    def _several(self, given: Any, place: KeyPath) -> list[Any]:
        if self.expand is None or not isinstance(given, str | int):
            return [given]
        found: list[Any] = convert_at(self.expand, given, place)
        return found


@dataclass(frozen=True, slots=True)
class MapOf:
    """A mapping from free names to values of one shape."""

    item: Validator
    names: str = r".+"

    @property
    def expected(self) -> str:
        return "a mapping"

    def read(self, value: Any, place: KeyPath, notes: Diagnostics) -> dict[str, Any]:
        if value is None:
            return {}
        if not isinstance(value, dict):
            raise type_error(self, value, place)
        for name in value:
            if not re.fullmatch(self.names, name, re.ASCII | re.DOTALL):
                raise ComposeError(f"{excerpt(name)!r} is not a valid name here", place)
        return {name: self.item.read(one, (*place, name), notes) for name, one in value.items()}


@dataclass(frozen=True, slots=True)
class Pairs:
    """A mapping, or a list of NAME=VALUE; the canonical form is a mapping.

    A name alone has no value (None) where that means something, else an empty one.
    """

    allow_unset: bool = False

    @property
    def expected(self) -> str:
        return "a mapping, or a list of NAME=VALUE"

    def read(self, value: Any, place: KeyPath, notes: Diagnostics) -> dict[str, str | None]:
        if isinstance(value, list):
            texts = [Text().read(one, (*place, i), notes) for i, one in enumerate(value)]
            parts = [text.partition("=") for text in texts]
            found = {name: text if sign else None for name, sign, text in parts}
        elif value is None:
            found = {}
        elif isinstance(value, dict):
            found = {name: format_scalar(one, (*place, name)) for name, one in value.items()}
        else:
            raise type_error(self, value, place)
        if "" in found:
            raise ComposeError("a name is missing", place)
        return found if self.allow_unset else {name: text or "" for name, text in found.items()}


def format_scalar(value: Any, place: KeyPath) -> str | None:
    """A number as Go prints it, text unchanged, empty for null."""
    if value is None:
        return None
    if isinstance(value, bool) or not isinstance(value, str | int | float):
        hint = ": put it in quotes" if isinstance(value, bool) else ""
        raise ComposeError(f"must be text or a number, not {_kind(value)}{hint}", place)
    text = str(value) if isinstance(value, str | int) else _go_float(value)
    return Text().read(text, place, Diagnostics())


def _go_float(value: float) -> str:
    if not math.isfinite(value):
        return "NaN" if math.isnan(value) else f"{value:+.0f}".title()
    exact = Decimal(repr(value)).normalize()
    if value == 0 or exact.adjusted() in _GO_PLAIN:
        return f"{exact:f}"
    digits = "".join(map(str, exact.as_tuple().digits))
    fraction = f".{digits[1:]}" if digits[1:] else ""
    return f"{'-' * (value < 0)}{digits[0]}{fraction}e{exact.adjusted():+03d}"


@dataclass(frozen=True, slots=True)
class Fields:
    """A mapping with known keys.

    `ignored` are read over and noted. `refused` say what to do instead. Those that begin with x-
    are the user's own. `short` turns text into the mapping that it stands for.
    """

    known: Mapping[str, Validator]
    ignored: frozenset[str] = frozenset()
    unsupported: Mapping[str, str] = field(default_factory=dict)
    required: tuple[str, ...] = ()
    parse_short: Callable[[str], dict[str, Any]] | None = None
    nullable: bool = False

    @property
    def expected(self) -> str:
        return "text or a mapping" if self.parse_short else "a mapping"

    def read(self, value: Any, place: KeyPath, notes: Diagnostics) -> dict[str, Any]:
        if value is None and self.nullable:
            return {}
        if self.parse_short and isinstance(value, str):
            value = convert_at(self.parse_short, str(value), place)
        if not isinstance(value, dict):
            raise type_error(self, value, place)
        found = {}
        for key, one in value.items():
            if key in self.known:
                found[key] = self.known[key].read(one, (*place, key), notes)
            elif key in self.ignored:
                notes.ignored.setdefault(key, []).append(place)
            elif not key.startswith("x-"):
                raise self._unknown(key, place)
            elif place and key.lower() == "x-swarmd":  # at the top level, it may hold an anchor
                raise ComposeError("x-swarmd must be directly under a service", (*place, key))
        if missing := [key for key in self.required if key not in found]:
            raise ComposeError(f"{missing[0]} is missing", place)
        return found

    def _unknown(self, key: str, place: KeyPath) -> ComposeError:
        if key in self.unsupported:
            return ComposeError(f"{key} is not supported: {self.unsupported[key]}", place)
        known = [*self.known, *self.ignored]
        near = difflib.get_close_matches(key, known, 1) if len(key) < _FEW * 4 else []
        hint = f"did you mean {near[0]!r}?" if near else ""
        if not near and len(self.known) <= _FEW:
            hint = f"known here: {', '.join(self.known)}"
        return ComposeError(f"unknown key {excerpt(key)!r}{hint and '; '}{hint}", place)


@dataclass(frozen=True, slots=True)
class OneOf:
    """A shape for each kind of value: str, list, dict, bool, int, float."""

    validators: Mapping[type, Validator]

    @property
    def expected(self) -> str:
        return " or ".join(dict.fromkeys(shape.expected for shape in self.validators.values()))

    def read(self, value: Any, place: KeyPath, notes: Diagnostics) -> Any:
        kind = next((base for base in (str, bool, int) if isinstance(value, base)), type(value))
        if value is None and list in self.validators:
            kind = list
        if kind not in self.validators:
            raise type_error(self, value, place)
        return self.validators[kind].read(value, place, notes)


@dataclass(frozen=True, slots=True)
class Converted:
    """Another shape, with its result converted."""

    validator: Validator
    convert: Callable[[Any], Any]

    @property
    def expected(self) -> str:
        return self.validator.expected

    def read(self, value: Any, place: KeyPath, notes: Diagnostics) -> Any:
        return convert_at(self.convert, self.validator.read(value, place, notes), place)

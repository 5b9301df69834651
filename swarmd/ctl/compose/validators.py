"""Validators from which the Compose schema is built.

A validator checks a value's type and converts any short syntax to the canonical long form.
"""
# ruff: noqa: ARG002 - all validators share one signature, but few record diagnostics

import difflib
import math
import re
from collections.abc import Callable, Mapping
from dataclasses import dataclass, field
from decimal import Decimal
from pathlib import Path
from typing import Any, Final, Protocol

import click

from swarmd.api import times
from swarmd.ctl.compose.errors import ComposeError, KeyPath, excerpt
from swarmd.ctl.compose.variables import Interpolated
from swarmd.ctl.values import parse_bytes
from swarmd.rules.settings.options import OPTIONS

INT64_MAX: Final = (1 << 63) - 1
_MAX_LISTED_KEYS: Final = 12
_DEFAULTS_KEY: Final = "x-swarmd-defaults"
_GO_DECIMAL_EXPONENTS: Final = range(-4, 6)
"""The exponents for which Go formats a float without scientific notation."""
_BOOLEANS: Final = dict.fromkeys(("y", "yes", "true", "on"), True) | dict.fromkeys(
    ("n", "no", "false", "off"), False
)


@dataclass(slots=True)
class Diagnostics:
    """Non-fatal problems found while loading files.

    `ignored` maps each ignored key to the paths where it appears. `unset` maps each unset variable
    to the file and line of its first use.
    """

    ignored: dict[str, list[KeyPath]] = field(default_factory=dict)
    unset: dict[str, str] = field(default_factory=dict)
    notices: list[str] = field(default_factory=list)
    env_files: list[Path] = field(default_factory=list)

    def forget(self, prefix: KeyPath) -> None:
        """Forget the ignored keys at and below a key path."""
        self.ignored = {
            key: kept
            for key, paths in self.ignored.items()
            if (kept := [path for path in paths if (*path, key)[: len(prefix)] != prefix])
        }


class Validator(Protocol):
    """The interface of all validators.

    `read` returns the canonical value or raises ComposeError. `expected` describes the accepted
    type in error messages.
    """

    @property
    def expected(self) -> str: ...

    def read(self, value: Any, key_path: KeyPath, diagnostics: Diagnostics) -> Any: ...


def type_error(validator: Validator, value: Any, key_path: KeyPath) -> ComposeError:
    """Build an error that names the expected type and the actual value."""
    if isinstance(value, str) and (isinstance(validator, Pairs) or not key_path):
        # It probably assigns variables.
        return ComposeError(f"must be {validator.expected}, not a string", key_path)
    hint = ""
    if validator.expected.startswith("a string") and isinstance(value, bool | int | float):
        hint = ": put it in quotes"
    return ComposeError(
        f"must be {validator.expected}, not {_describe_value(value)}{hint}", key_path
    )


def _describe_value(value: Any) -> str:
    if value is None:
        return "null"
    if isinstance(value, bool | int | float):
        return excerpt(str(value).lower())
    if isinstance(value, str):
        return f"the string {excerpt(value)!r}"
    return "a list" if isinstance(value, list) else "a mapping"


def convert_at(convert: Callable[[Any], Any], value: Any, key_path: KeyPath) -> Any:
    """Convert a value, prefixing the key path of any ComposeError with `key_path`."""
    try:
        return convert(value)
    except ComposeError as error:
        raise ComposeError(error.reason, (*key_path, *error.key_path)) from error


@dataclass(frozen=True, slots=True)
class Text:
    """A string, optionally restricted to `choices` or to a regular expression."""

    choices: tuple[str, ...] = ()
    ignore_case: bool = False
    pattern: str = ""

    @property
    def expected(self) -> str:
        return f"one of {', '.join(self.choices)}" if self.choices else "a string"

    def read(self, value: Any, key_path: KeyPath, diagnostics: Diagnostics) -> str:
        if not isinstance(value, str):
            raise type_error(self, value, key_path)
        text = value.lower() if self.ignore_case else str(value)
        if self.choices and text not in self.choices:
            raise type_error(self, value, key_path)
        if self.pattern and not re.fullmatch(self.pattern, text, re.ASCII):
            raise ComposeError(f"{excerpt(text)!r} is not a valid name here", key_path)
        if "\0" in text:
            raise ComposeError("contains a NUL byte", key_path)
        return text


@dataclass(frozen=True, slots=True)
class Integer:
    """An integer, which may be quoted, as ports often are. A leading zero means octal."""

    minimum: int = 0
    maximum: int = INT64_MAX

    @property
    def expected(self) -> str:
        return "an integer"

    def read(self, value: Any, key_path: KeyPath, diagnostics: Diagnostics) -> int:
        if isinstance(value, str) and re.fullmatch(r"-?[0-9]{1,20}", value, re.ASCII):
            value = int(value, 8 if re.fullmatch("0[0-7]+", value) else 10)
        if isinstance(value, float) and value.is_integer():  # generated files may contain 2.0
            value = int(value)
        if not isinstance(value, int) or isinstance(value, bool):
            raise type_error(self, value, key_path)
        if not self.minimum <= value <= self.maximum:
            raise ComposeError(
                f"must be between {self.minimum} and {self.maximum}, not {value}", key_path
            )
        return value


@dataclass(frozen=True, slots=True)
class Number:
    """Any finite number."""

    @property
    def expected(self) -> str:
        return "a number"

    def read(self, value: Any, key_path: KeyPath, diagnostics: Diagnostics) -> float:
        if isinstance(value, Interpolated):
            try:
                value = float(value)
            except ValueError as error:
                raise type_error(self, value, key_path) from error
        if not isinstance(value, int | float) or isinstance(value, bool):
            raise type_error(self, value, key_path)
        if not math.isfinite(value):
            raise type_error(self, value, key_path)
        return value


@dataclass(frozen=True, slots=True)
class Boolean:
    """A boolean. An interpolated value may also be yes, no, on or off."""

    @property
    def expected(self) -> str:
        return "true or false"

    def read(self, value: Any, key_path: KeyPath, diagnostics: Diagnostics) -> bool:
        if isinstance(value, Interpolated):
            value = _BOOLEANS.get(value.lower(), value)
        if not isinstance(value, bool):
            raise type_error(self, value, key_path)
        return value


@dataclass(frozen=True, slots=True)
class Duration:
    """A Go duration, which is validated but kept as a string."""

    @property
    def expected(self) -> str:
        return "a duration such as 10s or 1m30s"

    def read(self, value: Any, key_path: KeyPath, diagnostics: Diagnostics) -> str:
        if not isinstance(value, str):
            raise type_error(self, value, key_path)
        try:
            times.read_duration(value)
        except ValueError as error:
            raise ComposeError(f"{excerpt(value)!r} is {error}", key_path) from error
        return str(value)


@dataclass(frozen=True, slots=True)
class Size:
    """A byte count or a string with a unit. The canonical form is a byte count."""

    @property
    def expected(self) -> str:
        return "a size such as 512M or 1.5G"

    def read(self, value: Any, key_path: KeyPath, diagnostics: Diagnostics) -> int:
        if isinstance(value, str):
            try:
                value = parse_bytes(value, "")
            except click.BadParameter as error:
                raise type_error(self, value, key_path) from error
        if not isinstance(value, int) or isinstance(value, bool):
            raise type_error(self, value, key_path)
        if not 0 <= value <= INT64_MAX:
            raise ComposeError(f"must be between 0 and {INT64_MAX} bytes", key_path)
        return value


@dataclass(frozen=True, slots=True)
class ListOf:
    """A list of values of one type.

    With `single`, a string is accepted as a one-item list. `expand` converts an entry in short
    syntax, such as a port range, to several items.
    """

    item: Validator
    single: bool = False
    expand: Callable[[Any], list[Any]] | None = None

    @property
    def expected(self) -> str:
        return "a string or a list" if self.single else "a list"

    def read(self, value: Any, key_path: KeyPath, diagnostics: Diagnostics) -> list[Any]:
        if value is None:  # all entries may be commented out
            return []
        if self.single and isinstance(value, str):
            return [self.item.read(value, key_path, diagnostics)]
        if not isinstance(value, list):
            raise type_error(self, value, key_path)
        return [
            self.item.read(item, (*key_path, index), diagnostics)
            for index, entry in enumerate(value)
            for item in self._expand_entry(entry, (*key_path, index))
        ]

    def _expand_entry(self, entry: Any, key_path: KeyPath) -> list[Any]:
        if self.expand is None or not isinstance(entry, str | int):
            return [entry]
        result: list[Any] = convert_at(self.expand, entry, key_path)
        return result


@dataclass(frozen=True, slots=True)
class MapOf:
    """A mapping from user-defined names to values of one type."""

    item: Validator
    names: str = r".+"

    @property
    def expected(self) -> str:
        return "a mapping"

    def read(self, value: Any, key_path: KeyPath, diagnostics: Diagnostics) -> dict[str, Any]:
        if value is None:
            return {}
        if not isinstance(value, dict):
            raise type_error(self, value, key_path)
        for name in value:
            if not re.fullmatch(self.names, name, re.ASCII | re.DOTALL):
                raise ComposeError(f"{excerpt(name)!r} is not a valid name here", key_path)
        return {
            name: self.item.read(item, (*key_path, name), diagnostics)
            for name, item in value.items()
        }


@dataclass(frozen=True, slots=True)
class Pairs:
    """A mapping or a list of NAME=VALUE strings. The canonical form is a mapping.

    A name without a value maps to None if `allow_unset` is true, and to an empty string otherwise.
    """

    allow_unset: bool = False

    @property
    def expected(self) -> str:
        return "a mapping, or a list of NAME=VALUE"

    def read(
        self, value: Any, key_path: KeyPath, diagnostics: Diagnostics
    ) -> dict[str, str | None]:
        if isinstance(value, list):
            texts = [Text().read(item, (*key_path, i), diagnostics) for i, item in enumerate(value)]
            parts = [text.partition("=") for text in texts]
            result = {name: text if separator else None for name, separator, text in parts}
        elif value is None:
            result = {}
        elif isinstance(value, dict):
            result = {
                name: str(item).lower()
                if isinstance(item, bool)
                else format_scalar(item, (*key_path, name))
                for name, item in value.items()
            }
        else:
            raise type_error(self, value, key_path)
        if "" in result:
            raise ComposeError("a name is missing", key_path)
        return result if self.allow_unset else {name: text or "" for name, text in result.items()}


def format_scalar(value: Any, key_path: KeyPath) -> str | None:
    """Convert a scalar to a string, formatting numbers as Go does. None is returned unchanged."""
    if value is None:
        return None
    if isinstance(value, bool) or not isinstance(value, str | int | float):
        hint = ": put it in quotes" if isinstance(value, bool) else ""
        raise ComposeError(
            f"must be a string or a number, not {_describe_value(value)}{hint}", key_path
        )
    text = str(value) if isinstance(value, str | int) else _format_go_float(value)
    return Text().read(text, key_path, Diagnostics())


def _format_go_float(value: float) -> str:
    if not math.isfinite(value):
        return "NaN" if math.isnan(value) else f"{value:+.0f}".title()
    exact = Decimal(repr(value)).normalize()
    if value == 0 or exact.adjusted() in _GO_DECIMAL_EXPONENTS:
        return f"{exact:f}"
    digits = "".join(map(str, exact.as_tuple().digits))
    fraction = f".{digits[1:]}" if digits[1:] else ""
    sign = "-" if value < 0 else ""
    return f"{sign}{digits[0]}{fraction}e{exact.adjusted():+03d}"


@dataclass(frozen=True, slots=True)
class Fields:
    """A mapping with a fixed set of keys.

    `ignored` keys are skipped with a warning. `unsupported` maps rejected keys to a suggested
    alternative. Extension keys, which start with `x-`, are skipped silently. `parse_short` converts
    the short string syntax to a mapping.
    """

    known: Mapping[str, Validator]
    ignored: frozenset[str] = frozenset()
    unsupported: Mapping[str, str] = field(default_factory=dict)
    required: tuple[str, ...] = ()
    parse_short: Callable[[str], dict[str, Any]] | None = None
    nullable: bool = False

    @property
    def expected(self) -> str:
        return "a string or a mapping" if self.parse_short else "a mapping"

    def read(self, value: Any, key_path: KeyPath, diagnostics: Diagnostics) -> dict[str, Any]:
        if value is None and self.nullable:
            return {}
        if self.parse_short and isinstance(value, str):
            value = convert_at(self.parse_short, str(value), key_path)
        if not isinstance(value, dict):
            raise type_error(self, value, key_path)
        result = {}
        for key, item in value.items():
            if key in self.known:
                result[key] = self.known[key].read(item, (*key_path, key), diagnostics)
            elif key in self.ignored:
                diagnostics.ignored.setdefault(key, []).append(key_path)
            elif not key.startswith("x-"):
                raise self._unknown_key_error(key, key_path)
            else:
                _check_extension(key, key_path)
        if missing := [key for key in self.required if key not in result]:
            raise ComposeError(f"{missing[0]} is missing", key_path)
        return result

    def _unknown_key_error(self, key: str, key_path: KeyPath) -> ComposeError:
        if key in self.unsupported:
            return ComposeError(f"{key} is not supported: {self.unsupported[key]}", key_path)
        if key in OPTIONS and key_path[:1] == ("services",):
            return ComposeError(f"{key} must be under the service's x-swarmd key", key_path)
        known = [*self.known, *self.ignored]
        matches = (
            difflib.get_close_matches(key, known, 1) if len(key) < _MAX_LISTED_KEYS * 4 else []
        )
        hint = f"did you mean {matches[0]!r}?" if matches else ""
        if not matches and len(self.known) <= _MAX_LISTED_KEYS:
            hint = f"valid keys: {', '.join(self.known)}"
        return ComposeError(f"unknown key {excerpt(key)!r}{hint and '; '}{hint}", key_path)


def _check_extension(key: str, key_path: KeyPath) -> None:
    """Refuse one of swarmd's own keys in a place or spelling that would have no effect."""
    if key_path and key.lower() == "x-swarmd":  # at the top level, it may hold an anchor
        raise ComposeError("x-swarmd must be directly under a service", (*key_path, key))
    if difflib.get_close_matches(key.lower(), [_DEFAULTS_KEY], cutoff=0.9):
        raise ComposeError(f"write {_DEFAULTS_KEY}, at the top level of the file", (*key_path, key))


@dataclass(frozen=True, slots=True)
class OneOf:
    """A union that selects a validator by the value's Python type."""

    validators: Mapping[type, Validator]

    @property
    def expected(self) -> str:
        return " or ".join(
            dict.fromkeys(validator.expected for validator in self.validators.values())
        )

    def read(self, value: Any, key_path: KeyPath, diagnostics: Diagnostics) -> Any:
        kind = next((base for base in (str, bool, int) if isinstance(value, base)), type(value))
        if value is None and list in self.validators:
            kind = list
        if kind not in self.validators:
            raise type_error(self, value, key_path)
        return self.validators[kind].read(value, key_path, diagnostics)


@dataclass(frozen=True, slots=True)
class Converted:
    """A validator whose result is passed through a conversion function."""

    validator: Validator
    convert: Callable[[Any], Any]

    @property
    def expected(self) -> str:
        return self.validator.expected

    def read(self, value: Any, key_path: KeyPath, diagnostics: Diagnostics) -> Any:
        return convert_at(self.convert, self.validator.read(value, key_path, diagnostics), key_path)

"""Values of templates: strings, numbers, booleans, None, lists, dicts (Go's maps) and Structs."""

from collections.abc import Mapping
from dataclasses import dataclass
from decimal import Decimal
from typing import Final

_MIN_EXPONENT: Final = -4
_MAX_INTEGER_DIGITS: Final = 6  # outside these two limits, Go uses exponent notation
_SCALAR_WEIGHT: Final = 8


@dataclass(frozen=True, slots=True)
class Struct:
    """A value with a fixed set of fields; `kind` is its name in messages."""

    kind: str
    fields: Mapping[str, object]


def raw(text: str) -> bytes:
    """Encode text as a Go string would store it, preserving bytes that are not valid UTF-8."""
    return text.encode(errors="surrogateescape")


def truth(value: object) -> bool:
    """Return Go's truth value: empty and zero values are false, and structs are true."""
    return isinstance(value, Struct) or bool(value)


def kind_of(value: object) -> str:
    """Return Go's name for the type of a value."""
    if isinstance(value, Struct):
        return value.kind
    if isinstance(value, dict):
        return "map[string]string"
    if isinstance(value, list):
        return "[]interface {}"
    names = {str: "string", bool: "bool", int: "int", float: "float64"}
    return names.get(type(value), "nil")


def to_string(value: object) -> str:
    """Convert a value to the string that Go would print."""
    if isinstance(value, bool):
        return str(value).lower()
    if isinstance(value, float):
        return _format_float(value)
    if isinstance(value, Struct):
        return "{" + " ".join(to_string(v) for v in value.fields.values()) + "}"
    if isinstance(value, dict):
        return "map[" + " ".join(f"{k}:{to_string(value[k])}" for k in sorted(value)) + "]"
    if isinstance(value, list):
        return "[" + " ".join(map(to_string, value)) + "]"
    return "<no value>" if value is None else str(value)


def weight(value: object) -> int:
    """Estimate the printed length of a value."""
    if isinstance(value, str):
        return len(value)
    if isinstance(value, Struct):
        return sum(map(weight, value.fields.values()))
    if isinstance(value, list):
        return sum(map(weight, value))
    if isinstance(value, dict):
        return sum(weight(key) + weight(item) for key, item in value.items())
    return _SCALAR_WEIGHT


def _format_float(value: float) -> str:
    number = Decimal(repr(value)).normalize()
    if not number or _MIN_EXPONENT <= number.adjusted() < _MAX_INTEGER_DIGITS:
        return format(number, "f")
    mantissa = number.scaleb(-number.adjusted())
    return f"{mantissa:f}e{number.adjusted():+03d}"

"""Values of templates: strings, numbers, booleans, None, lists, dicts (Go's maps) and Structs."""

from collections.abc import Mapping
from dataclasses import dataclass
from decimal import Decimal
from typing import Final

_LEAST_EXPONENT: Final = -4
_MOST_DIGITS: Final = 6  # before the point; beyond these two, Go shows an exponent
_OF_A_NUMBER: Final = 8


@dataclass(frozen=True, slots=True)
class Struct:
    """A value with a fixed set of fields; `kind` is its name in messages."""

    kind: str
    fields: Mapping[str, object]


def raw(text: str) -> bytes:
    """The text as Go's bytes; bytes of a payload that are not UTF-8 stay as they were."""
    return text.encode(errors="surrogateescape")


def truth(value: object) -> bool:
    """Go's truth: empty and zero are false, a struct is always true."""
    return isinstance(value, Struct) or bool(value)


def kind_of(value: object) -> str:
    """Go's name for the value's type."""
    if isinstance(value, Struct):
        return value.kind
    if isinstance(value, dict):
        return "map[string]string"
    if isinstance(value, list):
        return "[]interface {}"
    names = {str: "string", bool: "bool", int: "int", float: "float64"}
    return names.get(type(value), "nil")


def to_string(value: object) -> str:
    """As Go prints it."""
    if isinstance(value, bool):
        return str(value).lower()
    if isinstance(value, float):
        return _number(value)
    if isinstance(value, Struct):
        return "{" + " ".join(to_string(v) for v in value.fields.values()) + "}"
    if isinstance(value, dict):
        return "map[" + " ".join(f"{k}:{to_string(value[k])}" for k in sorted(value)) + "]"
    if isinstance(value, list):
        return "[" + " ".join(map(to_string, value)) + "]"
    return "<no value>" if value is None else str(value)


def weight(value: object) -> int:
    """Roughly the number of characters that it prints."""
    if isinstance(value, str):
        return len(value)
    if isinstance(value, Struct):
        return sum(map(weight, value.fields.values()))
    if isinstance(value, list):
        return sum(map(weight, value))
    if isinstance(value, dict):
        return sum(weight(key) + weight(item) for key, item in value.items())
    return _OF_A_NUMBER


def _number(value: float) -> str:
    number = Decimal(repr(value)).normalize()
    if not number or _LEAST_EXPONENT <= number.adjusted() < _MOST_DIGITS:
        return format(number, "f")
    mantissa = number.scaleb(-number.adjusted())
    return f"{mantissa:f}e{number.adjusted():+03d}"

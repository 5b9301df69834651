"""Formatting of a single printf directive, such as %5d, %-8s, %q, %x or %+v."""

import math
from collections.abc import Callable, Mapping
from dataclasses import dataclass, replace
from typing import ClassVar, Final, Self

from swarmd.rules.templates.quoting import quote
from swarmd.rules.templates.values import Struct, kind_of, raw, to_string

_MAX_CODE_POINT: Final = 0x10FFFF
_REPLACEMENT_CHARACTER: Final = "\ufffd"
_BASES: Final = {"v": 10, "d": 10, "b": 2, "o": 8, "O": 8, "x": 16, "X": 16}
_DIGITS: Final = {2: "b", 8: "o", 10: "d", 16: "x"}
_PREFIXES: Final = {2: "0b", 8: "0", 16: "0x"}
_MANTISSA_BITS: Final = 52


class TooWideError(ValueError):
    """The field widths exceed the limit that bounds a template's memory use."""

    def __init__(self) -> None:
        super().__init__("fields are too wide")


@dataclass(frozen=True, slots=True)
class Field:
    """The flags, width and precision between a % and its verb."""

    MAX_WIDTH: ClassVar[int] = 1_000_000

    flags: frozenset[str] = frozenset()
    width: int | None = None
    precision: int | None = None

    def with_width(self, width: int | None) -> Self:
        """Return a copy with the given width. A negative width pads on the right."""
        if width is None or width >= 0:
            return replace(self, width=width)
        return replace(self, width=-width, flags=self.flags | {"-"})

    def with_precision(self, precision: int | None) -> Self:
        """Return a copy with the given precision. A negative precision counts as unset."""
        return replace(self, precision=None if precision is None or precision < 0 else precision)

    def without(self, *flags: str) -> Self:
        """Return a copy without the given flags."""
        return replace(self, flags=self.flags.difference(flags))

    @property
    def has_zeros(self) -> bool:
        """Whether to pad with zeros, which is possible on the left only."""
        return "0" in self.flags and "-" not in self.flags

    def pad(self, text: str) -> str:
        """Pad the text to the width."""
        width = self.width or 0
        if "-" in self.flags:
            return text.ljust(width)
        return text.rjust(width, "0" if self.has_zeros else " ")


def format_value(field: Field, verb: str, value: object) -> str:
    """Format a value as Go does. A verb that is invalid for the type is reported in the output."""
    if verb == "T":
        return field.pad("<nil>" if value is None else kind_of(value))
    if verb == "v" and field.flags & {"#", "+"}:
        plain = field.without("#", "+")
        return (
            plain.pad(_format_go_syntax(value))
            if "#" in field.flags
            else _format_any(plain, "+v", value)
        )
    return _format_any(field, verb, value)


def _format_any(field: Field, verb: str, value: object) -> str:
    """Format a value, recursing into lists, maps and structs."""
    include_names = verb == "+v"
    if isinstance(value, Struct):
        texts = {name: _format_any(field, verb, item) for name, item in value.fields.items()}
        parts = [f"{name}:{text}" if include_names else text for name, text in texts.items()]
        return "{" + " ".join(parts) + "}"
    if isinstance(value, dict):
        pairs = (
            f"{_format_any(field, verb, k)}:{_format_any(field, verb, value[k])}"
            for k in sorted(value)
        )
        return "map[" + " ".join(pairs) + "]"
    if isinstance(value, list):
        return "[" + " ".join(_format_any(field, verb, item) for item in value) + "]"
    verb = verb[-1]
    if value is None:
        return field.pad("<nil>") if verb == "v" else f"%!{verb}(<nil>)"
    text = _FORMATTERS[type(value)](field, verb, value)
    if text is not None:
        return text
    return f"%!{verb}({kind_of(value)}={_format_any(field, 'v', value)})"


def _format_go_syntax(value: object) -> str:
    """Format a value in Go syntax, for %#v."""
    if isinstance(value, str):
        return quote(value)
    if isinstance(value, dict):
        parts = [
            f"{_format_go_syntax(key)}:{_format_go_syntax(value[key])}" for key in sorted(value)
        ]
    elif isinstance(value, Struct):
        parts = [f"{name}:{_format_go_syntax(item)}" for name, item in value.fields.items()]
    elif isinstance(value, list):
        parts = [_format_go_syntax(item) for item in value]
    else:
        return to_string(value)
    return f"{kind_of(value)}{{{', '.join(parts)}}}"


def _format_bool(field: Field, verb: str, value: object) -> str | None:
    return field.pad(to_string(value)) if verb in "tv" else None


def _format_string(field: Field, verb: str, value: object) -> str | None:
    text = str(value)
    if verb in "xX":
        return _format_hex(field, verb, raw(text))
    text = text[: field.precision]
    if verb in "sv":
        return field.pad(text)
    if verb != "q":
        return None
    if "#" in field.flags and "`" not in text and text.replace("\t", "").isprintable():
        return field.pad(f"`{text}`")
    return field.pad(quote(text, ascii_only="+" in field.flags))


def _format_hex(field: Field, verb: str, octets: bytes) -> str:
    """Format bytes as hexadecimal digits, separated by spaces if the space flag is set."""
    prefix = "0x" if "#" in field.flags else ""
    separator = f" {prefix}" if " " in field.flags else ""
    digits = octets[: field.precision].hex("\0") if octets else ""
    text = (prefix if digits else "") + digits.replace("\0", separator)
    return field.pad(text.upper() if verb == "X" else text)


def _format_int(field: Field, verb: str, value: object) -> str | None:
    number = int(value)  # type: ignore[call-overload]
    if verb in ("c", "q", "U"):
        return _format_character(field, verb, number)
    base = _BASES.get(verb)
    if base is None:
        return None
    if field.precision == 0 and number == 0:
        return field.without("0").pad("")
    sign = "-" if number < 0 else next((flag for flag in "+ " if flag in field.flags), "")
    digits = format(abs(number), _DIGITS[base])
    min_digits = field.precision or 0
    if field.precision is None and field.has_zeros:
        min_digits = (field.width or 0) - len(sign)
    digits = digits.zfill(min_digits)
    prefix = "0o" if verb == "O" else ""
    if "#" in field.flags and base in _PREFIXES and not (base == _BASES["o"] and digits[0] == "0"):
        prefix += _PREFIXES[base]
    text = prefix + digits
    return field.without("0").pad(sign + (text.upper() if verb == "X" else text))


def _format_character(field: Field, verb: str, number: int) -> str:
    is_valid = 0 <= number <= _MAX_CODE_POINT and not 0xD800 <= number < 0xE000  # noqa: PLR2004
    char = chr(number) if is_valid else _REPLACEMENT_CHARACTER
    if verb == "c":
        return field.pad(char)
    if verb == "q":
        return field.pad(quote(char, "'", ascii_only="+" in field.flags))
    text = f"U+{number % (1 << 64):0{max(4, field.precision or 0)}X}"
    include_char = "#" in field.flags and is_valid and char.isprintable()
    return field.without("0").pad(f"{text} '{char}'" if include_char else text)


def _format_float(field: Field, verb: str, value: object) -> str | None:
    number = float(value)  # type: ignore[arg-type]
    if verb not in "vbgGxXfFeE":
        return None
    if not math.isfinite(number):
        return field.without("0").pad(_format_non_finite(field, number))
    digits = _format_digits(field, verb, abs(number))
    sign = "-" if math.copysign(1, number) < 0 else ""
    sign = sign or next((flag for flag in "+ " if flag in field.flags), "")
    if sign and field.has_zeros:
        return sign + digits.zfill((field.width or 0) - len(sign))
    return field.pad(sign + digits)


def _format_non_finite(field: Field, number: float) -> str:
    """Format NaN or an infinity. As in Go, infinities always have a sign."""
    sign = "+" if "+" in field.flags else " " if " " in field.flags else ""
    if math.isnan(number):
        return f"{sign}NaN"
    return "-Inf" if number < 0 else f"{sign or '+'}Inf"


def _format_digits(field: Field, verb: str, number: float) -> str:
    precision = field.precision
    if verb == "b":
        fraction, exponent = math.frexp(number)
        return f"{int(fraction * 2 ** (_MANTISSA_BITS + 1))}p{exponent - _MANTISSA_BITS - 1:+d}"
    if verb in "xX":
        text = _format_hex_float(number, precision)
        return text.upper() if verb == "X" else text
    verb = "g" if verb == "v" else verb
    if precision is None and verb in "gG" and "#" not in field.flags:
        return to_string(number).upper() if verb == "G" else to_string(number)
    sharp = "#" if "#" in field.flags else ""
    return format(number, f"{sharp}.{6 if precision is None else precision}{verb}")


def _format_hex_float(number: float, precision: int | None) -> str:
    fraction, exponent = math.frexp(number)
    if not number:
        mantissa, exponent = 0, 1
    else:
        mantissa = int(fraction * 2 ** (_MANTISSA_BITS + 1))
    digits = _MANTISSA_BITS // 4
    if precision is not None and precision < digits:
        step = 1 << 4 * (digits - precision)
        mantissa = round(mantissa / step) * step  # round half to even, as in Go
    head, tail = divmod(mantissa, 1 << _MANTISSA_BITS)
    if head > 1:
        head, tail, exponent = 1, 0, exponent + 1
    text = f"{tail:0{digits}x}"
    text = text.rstrip("0") if precision is None else text.ljust(precision, "0")[:precision]
    return f"0x{head}{'.' if text else ''}{text}p{exponent - 1:+03d}"


_FORMATTERS: Final[Mapping[type, Callable[[Field, str, object], str | None]]] = {
    str: _format_string,
    bool: _format_bool,
    int: _format_int,
    float: _format_float,
}

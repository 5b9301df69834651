"""Parse unit files and their values, as described in systemd.syntax(7) and systemd.time(7).

The value parsers raise ValueError for invalid input.
"""

import math
import re
from collections.abc import Iterator, Mapping
from fractions import Fraction
from typing import Final

from swarmd.ctl.importers.directives import Directive
from swarmd.ctl.importers.sources import ConversionError, Location, Source

TRUE: Final = ("1", "yes", "y", "true", "t", "on")
FALSE: Final = ("0", "no", "n", "false", "f", "off")
YEAR_SECONDS: Final = 31_557_600
_WHITESPACE: Final = " \t\n\r"
_QUOTED: Final = r""" "(?:\\.|[^"\\])*" | '(?:\\.|[^'\\])*' """
_WORD: Final = re.compile(rf"""(?: {_QUOTED} | \\.? | [^ \t\n\r"'\\] )+ | ["']""", re.VERBOSE)
_PIECE: Final = re.compile(rf"""{_QUOTED} | (?: \\.? | [^"'\\] )+""", re.VERBOSE)
_ESCAPE: Final = re.compile(rb"\\(x[0-9a-fA-F]{2}|u[0-9a-fA-F]{4}|U[0-9a-fA-F]{8}|[0-3][0-7]{2}|.)")
_SIMPLE_ESCAPES: Final = dict(zip(b"abfnrtvs\\\"'", b"\a\b\f\n\r\t\v \\\"'", strict=True))
_QUANTITY: Final = re.compile(r"\s*\+?([0-9]+(?:\.[0-9]+)?|\.[0-9]+)\s*([^\s0-9.]*)")
_SIZE_UNITS: Final = {"": 1} | {unit: 1024**power for power, unit in enumerate("BKMGTPE")}
_MICROSECONDS: Final = {
    name: round(seconds * 1e6)
    for names, seconds in (
        ("us usec \u00b5s \u03bcs", 1e-6),
        ("ms msec", 1e-3),
        ("s sec second seconds", 1),
        ("m min minute minutes", 60),
        ("h hr hour hours", 3600),
        ("d day days", 86400),
        ("w week weeks", 604800),
        ("M month months", YEAR_SECONDS / 12),
        ("y year years", YEAR_SECONDS),
    )
    for name in names.split()
}


def parse(source: Source) -> Iterator[tuple[str, Directive]]:
    """Yield each directive with the name of its section, or raise ConversionError."""
    section = ""
    for location, line in _logical_lines(source):
        if line.startswith("[") and line.endswith("]"):
            section = line[1:-1]
            continue
        key, equals, value = line.partition("=")
        if not (key and equals) or line.startswith("["):
            raise ConversionError(f"{line!r} is neither [Section] nor Name=value", location)
        if not section:
            raise ConversionError(f"{key!r} comes before the first [Section]", location)
        yield section, Directive(key.strip(_WHITESPACE), value.strip(_WHITESPACE), location)


def _logical_lines(source: Source) -> Iterator[tuple[Location, str]]:
    """Join continuation lines, skipping comments between them."""
    start, parts = Location(source.name), list[str]()
    for location, line in [*source.lines(), (start, "")]:
        if line.lstrip(_WHITESPACE).startswith(("#", ";")):
            continue
        if not parts:
            start = location
        if (len(line) - len(line.rstrip("\\"))) % 2:
            parts.append(line[:-1])
            continue
        if joined := " ".join([*parts, line]).strip(_WHITESPACE):
            yield start, joined
        parts = []


def raw_words(text: str) -> list[str]:
    """Split at unquoted whitespace, keeping quotes and escapes."""
    result = _WORD.findall(text)
    if '"' in result or "'" in result:
        raise ValueError("no closing quotation")
    return result


def unquote(word: str) -> str:
    """Remove quotes and decode C escapes. Unknown escapes are kept."""
    try:
        return b"".join(_ESCAPE.sub(_unescape, piece.encode()) for piece in _pieces(word)).decode()
    except UnicodeError as error:
        raise ValueError(f"the escapes in {word} are not valid UTF-8") from error


def _pieces(word: str) -> Iterator[str]:
    return (piece[1:-1] if piece[0] in "\"'" else piece for piece in _PIECE.findall(word))


def has_unknown_escape(word: str) -> bool:
    return any(_unescape(match) == match[0] for match in _ESCAPE.finditer(word.encode()))


def _unescape(match: re.Match[bytes]) -> bytes:
    escape = match[1]
    if len(escape) == 1:
        code = _SIMPLE_ESCAPES.get(escape[0], 0)
    else:
        code = int(escape, 8) if escape.isdigit() else int(escape[1:], 16)
    if not code:
        return match[0]
    return chr(code).encode() if escape[0] in b"uU" else bytes([code])


def words(text: str) -> list[str]:
    return [unquote(word) for word in raw_words(text)]


def paths(text: str) -> list[str]:
    """Split a list of paths, in which a backslash only quotes the next character."""
    return [re.sub(r"\\(.)", r"\1", "".join(_pieces(word))) for word in raw_words(text)]


def boolean(text: str) -> bool:
    if text.lower() not in TRUE + FALSE:
        raise ValueError(f"invalid boolean {text!r}: expected yes or no")
    return text.lower() in TRUE


def integer(text: str, minimum: int = 0, maximum: int = 2**63 - 1) -> int:
    """Parse a decimal number, or an octal one if it has a leading zero."""
    if match := re.fullmatch(r"[-+]?(?:(0[0-7]*)|[1-9][0-9]*)", text):
        number = int(text, 8 if match[1] else 10)
        if minimum <= number <= maximum:
            return number
    raise ValueError(f"invalid number {text!r}: expected {minimum} to {maximum}")


def mode(text: str) -> int:
    if not re.fullmatch("0*[0-7]{1,4}", text):
        raise ValueError(f"invalid mode {text!r}: expected octal digits such as 0750")
    return int(text, 8)


def percentage(text: str) -> float:
    """Parse a percentage as a fraction of 1."""
    if not re.fullmatch(r"[0-9]{1,7}(\.[0-9]{1,2})?%", text) or not float(text[:-1]):
        raise ValueError(f"invalid percentage {text!r}: expected a value such as 50%")
    return float(text[:-1]) / 100


def seconds(text: str, default_unit: str = "s") -> float:
    """Parse a time span such as `90`, `1min 30s` or `infinity`."""
    if text == "infinity":
        return math.inf
    units = _MICROSECONDS | {"": _MICROSECONDS[default_unit]}
    return _total(text, units, "a time span such as 1min 30s") / 1e6


def size(text: str) -> int:
    """Parse a number of bytes such as `1.5G`."""
    return _total(text, _SIZE_UNITS, "a size such as 512M")


def _total(text: str, units: Mapping[str, int], expected: str) -> int:
    terms = _QUANTITY.findall(text)
    if not terms or _QUANTITY.sub("", text) or any(unit not in units for _, unit in terms):
        raise ValueError(f"invalid value {text!r}: expected {expected}")
    total = sum(int(Fraction(number) * units[unit]) for number, unit in terms)
    if total >= 2**63:
        raise ValueError(f"{text} is too large")
    return total

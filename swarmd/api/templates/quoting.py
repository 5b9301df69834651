"""Quotes text as Go's strconv does."""

from typing import Final

_NAMED: Final = dict(zip("\a\b\f\n\r\t\v", "abfnrtv", strict=True))
_ASCII: Final = 0x80
_BASIC: Final = 0x10000
_OF_BYTES: Final = range(0xDC80, 0xDD00)  # where Python keeps bytes that were not UTF-8


def quote(text: str, mark: str = '"', *, ascii_only: bool = False) -> str:
    """The text between two quotes, with escapes for invisible characters."""
    return mark + "".join(_escaped(sign, mark, ascii_only=ascii_only) for sign in text) + mark


def _escaped(sign: str, mark: str, *, ascii_only: bool) -> str:
    code = ord(sign)
    if sign in (mark, "\\"):
        return f"\\{sign}"
    if sign.isprintable() and (code < _ASCII or not ascii_only):
        return sign
    if sign in _NAMED:
        return f"\\{_NAMED[sign]}"
    if code in _OF_BYTES:
        return f"\\x{code & 0xFF:02x}"
    if code < _ASCII:
        return f"\\x{code:02x}"
    return f"\\u{code:04x}" if code < _BASIC else f"\\U{code:08x}"

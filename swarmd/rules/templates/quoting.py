"""Quotes text as Go's strconv does."""

from typing import Final

_NAMED_ESCAPES: Final = dict(zip("\a\b\f\n\r\t\v", "abfnrtv", strict=True))
_ASCII_END: Final = 0x80
_BMP_END: Final = 0x10000
_ESCAPED_BYTES: Final = range(0xDC80, 0xDD00)  # produced by the surrogateescape error handler


def quote(text: str, mark: str = '"', *, ascii_only: bool = False) -> str:
    """Enclose text in quotation marks and escape non-printable characters."""
    return mark + "".join(_escape(char, mark, ascii_only=ascii_only) for char in text) + mark


def _escape(char: str, mark: str, *, ascii_only: bool) -> str:
    code = ord(char)
    if char in (mark, "\\"):
        return f"\\{char}"
    if char.isprintable() and (code < _ASCII_END or not ascii_only):
        return char
    if char in _NAMED_ESCAPES:
        return f"\\{_NAMED_ESCAPES[char]}"
    if code in _ESCAPED_BYTES:
        return f"\\x{code & 0xFF:02x}"
    if code < _ASCII_END:
        return f"\\x{code:02x}"
    return f"\\u{code:04x}" if code < _BMP_END else f"\\U{code:08x}"

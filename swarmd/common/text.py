"""Decode and check text from files and terminals."""

import codecs
import re
from typing import BinaryIO, Final

from swarmd.errors import InvalidArgumentError

_BOMS: Final = {
    codecs.BOM_UTF8: "utf-8-sig",
    codecs.BOM_UTF32_LE: "utf-32",  # must precede UTF-16, whose BOM is a prefix of this one
    codecs.BOM_UTF32_BE: "utf-32",
    codecs.BOM_UTF16_LE: "utf-16",
    codecs.BOM_UTF16_BE: "utf-16",
}
_TERMINAL_CODE: Final = r"\x1b(?:\[[0-?]*[ -/]*[@-~]|\][^\x07\x1b]*(?:\x07|\x1b\\)|\([0-B])"


class NotTextError(ValueError):
    """The data is not valid text. `line` is the first line that cannot be decoded."""

    def __init__(self, line: int) -> None:
        super().__init__(f"line {line} is not UTF-8 text: save the file as UTF-8")
        self.line = line


NAME: Final = re.compile(r"[A-Za-z0-9](?:[A-Za-z0-9_-]*[A-Za-z0-9])?")
"""The name of a service or a network. This form avoids catastrophic backtracking."""
NAME_RULE: Final = "letters and digits, with - and _ only between them"


def is_unicode(text: str) -> bool:
    """Return whether the text is free of surrogate escapes, which represent undecodable bytes."""
    return text.encode(errors="ignore").decode() == text


def decode(data: bytes) -> str:
    """Decode UTF-8, or UTF-16 or UTF-32 with a byte order mark. Otherwise raise NotTextError.

    Legacy code pages are rejected because they cannot be detected reliably.
    """
    encoding = next((codec for bom, codec in _BOMS.items() if data.startswith(bom)), "utf-8")
    try:
        text = data.decode(encoding)
    except UnicodeDecodeError as error:
        raise NotTextError(data.count(b"\n", 0, error.start) + 1) from error
    if "\0" in text:  # usually UTF-16 without a byte order mark
        raise NotTextError(data.count(b"\n", 0, data.find(b"\0")) + 1)
    return text


def first_line(file: BinaryIO) -> str:
    """Read the first line of a passphrase or key file, or raise InvalidArgumentError."""
    data = file.readline()
    if data.startswith((codecs.BOM_UTF16_LE, codecs.BOM_UTF16_BE)):
        data += file.read()  # readline() may have stopped in the middle of a character
    try:
        return decode(data).partition("\n")[0].rstrip("\r")
    except NotTextError as error:
        raise InvalidArgumentError(f"{file.name}: {error}") from error


def bare(text: str) -> str:
    """Strip whitespace and byte order marks from a key or token."""
    return text.strip().strip("\ufeff").strip()


def strip_colors(text: str) -> str:
    """Remove the terminal codes for colors, cursor movement and links from a program's output."""
    return re.sub(_TERMINAL_CODE, "", text) if "\x1b" in text else text

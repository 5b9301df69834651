"""Decode configuration files, and locate errors by file and line."""

import codecs
import re
from dataclasses import dataclass
from pathlib import Path
from typing import Final, NamedTuple

from swarmd.common import text
from swarmd.errors import InvalidArgumentError

MAX_FILE_BYTES: Final = 4 << 20
_LINE_END: Final = re.compile(r"\r\n?")
_COMMENT_LINE: Final = re.compile(r"^\s*[;#].*")
_INLINE_COMMENT: Final = re.compile(r"(?:^|(?<=\s))[;#].*")


class Location(NamedTuple):
    """A line in a file. Line 0 refers to the whole file."""

    file: str
    line: int = 0

    def __str__(self) -> str:
        return f"{self.file}:{self.line}" if self.line else self.file


class ConversionError(InvalidArgumentError):
    """The input is invalid or cannot be converted at all."""

    def __init__(self, reason: str, location: Location) -> None:
        super().__init__(f"{location}: {reason}")


@dataclass(frozen=True, slots=True)
class Source:
    """A decoded file with Unix line endings."""

    name: str
    text: str

    def lines(self) -> list[tuple[Location, str]]:
        numbered = enumerate(self.text.split("\n"), 1)
        return [(Location(self.name, number), line) for number, line in numbered]


def describe_unreadable(error: OSError) -> str:
    """Return why a file or directory cannot be read, and the fix if there is one."""
    fix = "; run the command as its owner or with sudo"
    return f"cannot be read: {error.strerror}{fix if isinstance(error, PermissionError) else ''}"


def read(path: Path, *, inline_comments: bool = False) -> Source:
    """Read and decode a file, or raise ConversionError."""
    try:
        with path.open("rb") as file:
            data = file.read(MAX_FILE_BYTES + 1)
    except OSError as error:
        raise ConversionError(describe_unreadable(error), Location(str(path))) from error
    return decode(str(path), data, inline_comments=inline_comments)


def decode(name: str, data: bytes, *, inline_comments: bool = False) -> Source:
    """Decode a file. Comments may use any encoding, since authors' names are often in Latin-1."""
    if len(data) > MAX_FILE_BYTES:
        raise ConversionError(f"is larger than {MAX_FILE_BYTES >> 20} MiB", Location(name))
    try:
        decoded = text.decode(data)
    except text.NotTextError:
        decoded = data.removeprefix(codecs.BOM_UTF8).decode(errors="surrogateescape")
    comment = _INLINE_COMMENT if inline_comments else _COMMENT_LINE
    lines = [
        line if text.is_unicode(line) else comment.sub("#", line)
        for line in _LINE_END.sub("\n", decoded).split("\n")
    ]
    for number, line in enumerate(lines, 1):
        if "\0" in line or not text.is_unicode(line):
            raise ConversionError("is not UTF-8 text: save it as UTF-8", Location(name, number))
    return Source(name, "\n".join(lines))

"""Environment files, in the formats of systemd's `EnvironmentFile=` and of Compose's `.env`.

No shell is involved: `&` in a value is an ordinary character, and so are quotes after the first
unquoted character. The formats disagree about backslashes, `${NAME}` and `#` after a value.
"""

import glob
import os
import re
import textwrap
from collections import ChainMap
from collections.abc import Callable, Iterable, Iterator, Mapping
from typing import Final

from swarmd.common.logs import fields, get_logger
from swarmd.common.text import NotTextError
from swarmd.common.text import decode as decode_text
from swarmd.errors import InvalidArgumentError
from swarmd.rules.runtime.expansion import Expander, unescape
from swarmd.system.files import trusted_paths

log = get_logger(__name__)

MAX_FILE_BYTES: Final = 1 << 20
MAX_VARIABLE_BYTES: Final = (128 << 10) - 1
"""The limit of Linux for one `NAME=value` string."""
DOTENV_NAME: Final = r"[A-Za-z_][A-Za-z0-9_.-]*"

_MAX_NAMES_CHARS: Final = 2000
_NAME: Final = re.compile(r"[A-Za-z_][A-Za-z0-9_]*")
_QUOTED: Final = r"""(?:'(?P<single>[^']*)'?|"(?P<double>(?:[^"\\]|\\.?)*)"?)[ \t]*"""
_QUOTED_PART: Final = re.compile(_QUOTED, re.DOTALL)
_LINE: Final = re.compile(
    rf"""
    [#;][^\n]*
    | (?P<name>[^ \t\n][^=\n]*)
      (?: =[ \t]* (?P<quoted>(?:{_QUOTED})*) (?P<bare>(?:[ \t]*(?:[^\\\n \t]|\\.?))*) )?
    """,
    re.DOTALL | re.VERBOSE,
)
_BARE_ESCAPE: Final = re.compile(r"\\(?:\n|\Z|(.))")
_QUOTED_ESCAPE: Final = re.compile(r'\\(?:\n|\Z|(["\\`$]))')
_NOT_TEXT: Final = re.compile("[\udc80-\udcff]")
_DOTENV_LINE: Final = re.compile(
    r"""
    [ \t]*+
    (?: (?:export[ \t]++)? (?P<name>[A-Za-z0-9_][A-Za-z0-9_.-]*+) [ \t]*+
      (?P<assignment> =
        (?: [ \t]*+
            (?: '(?P<single>[^']*+)'  # comes first, so that a value can end with a backslash
              | '(?P<escaped>(?:[^'\\]|\\.)*+)'
              | "(?P<double>(?:[^"\\]|\\.)*+)" )
          | (?![ \t]*+['"]) (?P<bare>(?:[^ \t\n]|[ \t]++[^ \t\n\#])*+) )
      )?
    )?
    [ \t]*+ (?:\#[^\n]*+)? (?:\n|\Z)
    """,
    re.DOTALL | re.VERBOSE,
)


def parse(data: bytes, path: str = "environment file") -> dict[str, str]:
    """Return the variables that a file assigns, or raise InvalidArgumentError if it is not text.

    Like systemd, skip lines without `=`, and log and skip assignments to invalid names.
    """
    if b"\0" in data:
        raise InvalidArgumentError(f"{path} contains a NUL byte: save it as UTF-8")
    text = re.sub("\r\n?", "\n", data.decode("utf-8-sig", errors="surrogateescape"))
    variables = {}
    skipped = []
    for line in _LINE.finditer(text):
        if line["bare"] is None:
            continue
        name = line["name"].rstrip(" \t")
        if not _NAME.fullmatch(name):
            skipped.append(line.start())
        elif _NOT_TEXT.search(line[0]):
            raise InvalidArgumentError(f"{path}: the value of {name} is not valid UTF-8")
        else:
            quoted = _QUOTED_PART.sub(_unquote, line["quoted"])
            variables[name] = quoted + _BARE_ESCAPE.sub(r"\1", line["bare"])
    if skipped:
        first_line = text.count("\n", 0, skipped[0]) + 1
        log.warning(
            "ignoring invalid variable names: write NAME=value, without `export`",
            extra=fields(file=path, first_line=first_line, count=len(skipped)),
        )
    return variables


def parse_dotenv(data: bytes, source: str, *, expand: bool = False) -> dict[str, str]:
    """Return the variables of a `.env` file, or raise InvalidArgumentError for an invalid line.

    With `expand`, a value can use the earlier names of the file. Errors quote nothing, because even
    an apparent name may be part of a multi-line password.
    """
    variables: dict[str, str] = {}
    _assign(data, source, variables, Expander(variables) if expand else None)
    return variables


def merge_dotenv(
    files: Iterable[tuple[str, bytes]],
    environment: Mapping[str, str],
    warn: Callable[[str], object],
    *,
    prefers_files: bool = False,
) -> dict[str, str]:
    """Return the variables of a user's `.env` files, or raise InvalidArgumentError.

    As in Compose, `${NAME}` comes from the environment or else an earlier line, or it is empty.
    With `prefers_files`, an earlier line comes first.
    """
    variables: dict[str, str] = {}
    known = (
        ChainMap(variables, {**environment})
        if prefers_files
        else ChainMap({**environment}, variables)
    )
    for source, data in files:
        unset: set[str] = set()
        _assign(data, source, variables, Expander(known, unset.add))
        for name in sorted(unset):
            warn(f"{source}: {name} is not set: using an empty string")
    return variables


def describe_expansion(source: str, names: Iterable[str]) -> str:
    """Return the warning for variables that are expanded for the first time."""
    text = textwrap.shorten(", ".join(sorted(names)), _MAX_NAMES_CHARS)
    return (
        f"${{NAME}} in {source} is now expanded, which changes {text};"
        " to keep a value, put it in single quotes"
    )


def has_old_syntax(data: bytes) -> bool:
    """Return whether format 1 accepts every line of a `.env` file."""
    try:
        return all(
            line["assignment"] and not (line["escaped"] or line["name"][0].isdigit())
            for _, line in _dotenv_lines(data, "")
        )
    except InvalidArgumentError:
        return False


def _dotenv_lines(data: bytes, source: str) -> Iterator[tuple[str, re.Match[str]]]:
    """Yield the location and parts of each line that has a name."""
    text = re.sub("\r\n?", "\n", decode(data, source))
    position, number = 0, 1
    while position < len(text):
        if (line := _DOTENV_LINE.match(text, position)) is None:
            raise InvalidArgumentError(
                f"{source}, line {number}: expected NAME=value or a comment; enclose a value that"
                " spans lines or starts with a quote in matching quotes"
            )
        if line["name"]:
            yield f"{source}, line {number}", line
        position, number = line.end(), number + line[0].count("\n")


def _assign(data: bytes, source: str, variables: dict[str, str], expander: Expander | None) -> None:
    for location, line in _dotenv_lines(data, source):
        if line["assignment"]:
            try:
                value = _dotenv_value(line, expander)
            except InvalidArgumentError as error:
                raise InvalidArgumentError(f"{location}: {error}") from error
            check_size(line["name"], value, location)
            variables[line["name"]] = value


def _dotenv_value(line: re.Match[str], expander: Expander | None) -> str:
    if text := line["double"]:
        return expander.expand(text, is_quoted=True) if expander else unescape(text)
    if text := (line["bare"] or "").lstrip(" \t"):
        return expander.expand(text, is_quoted=False) if expander else text
    return line["single"] or (line["escaped"] or "").replace("\\'", "'")


def decode(data: bytes, source: str) -> str:
    """Return text that variables can hold, or raise InvalidArgumentError."""
    try:
        return decode_text(data)
    except NotTextError as error:
        raise InvalidArgumentError(
            f"{source}, line {error.line}: a variable cannot contain a NUL byte or invalid UTF-8;"
            " save text as UTF-8, and encode binary data with base64"
        ) from None  # The cause contains the data.


def check_size(name: str, value: str, source: str) -> None:
    """Raise InvalidArgumentError if a program cannot be started with this variable."""
    if len(f"{name}={value}".encode(errors="surrogateescape")) > MAX_VARIABLE_BYTES:
        raise InvalidArgumentError(
            f"{source}: a variable cannot exceed {MAX_VARIABLE_BYTES} bytes, including its name;"
            " pass the value as a file"
        )


def load(patterns: Iterable[str]) -> dict[str, str]:
    """Read files in order, with later ones overriding earlier ones.

    A pattern may contain wildcards, and a leading `-` makes it optional. Raise OSError if a
    required file cannot be read, and InvalidArgumentError if a file is invalid or unsafe to read.
    """
    variables: dict[str, str] = {}
    for entry in patterns:
        pattern = entry.removeprefix("-")
        for path in sorted(glob.glob(pattern)) or [pattern]:  # noqa: PTH207 - the pattern is absolute
            try:
                variables |= parse(_read(path), path)
            except OSError as error:
                if not entry.startswith("-"):
                    error.filename = path
                    raise
    return variables


def _read(path: str) -> bytes:
    try:
        descriptor = trusted_paths.open_to_read(path)
    except trusted_paths.UnsafePathError as error:
        raise InvalidArgumentError(
            f"cannot read {path}: {error.strerror}; specify the real path of a regular file"
        ) from error
    with os.fdopen(descriptor, "rb") as file:
        data = file.read(MAX_FILE_BYTES + 1)
    if len(data) > MAX_FILE_BYTES:
        raise InvalidArgumentError(f"{path} is larger than {MAX_FILE_BYTES} bytes")
    return data


def _unquote(part: re.Match[str]) -> str:
    if part["single"] is not None:
        return part["single"]
    return _QUOTED_ESCAPE.sub(r"\1", part["double"])

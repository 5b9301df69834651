"""Parse env files, by the rules of Docker Compose or by those of `docker stack` and `docker run`.

In both, a name without a value is copied from the environment if it is set there. Errors quote no
part of a file, because even an apparent name may belong to a password.
"""

import re
from collections import ChainMap
from collections.abc import Callable, Iterator, Mapping
from typing import Final

from swarmd.ctl.compose import variables
from swarmd.ctl.compose.errors import ComposeError
from swarmd.ctl.compose.text import MAX_FILE_BYTES, decode

_LOOSE_NAME: Final = re.compile(r"^(?:export[ \t]++(?!=))?([^\s=]++)(?:[ \t]++(=|$)[ \t]*)?")
_DIFFERENCES: Final = {
    "quotes are kept": re.compile("^[ \t]*['\"]"),
    "${NAME} is not expanded": re.compile(r"\$\{\w"),
    "$NAME and $$ are kept": re.compile(r"\$[A-Za-z_$]"),
    "a comment is kept": re.compile(r"[ \t]#"),
    "surrounding spaces are kept": re.compile(r"^[ \t]|[ \t]$"),
}
_STATEMENT: Final = re.compile(
    r"""
    \s++ | \#[^\n]*+
    | (?:export[ \t]++)? (?P<name>[\w.\[\]-]++) [^\S\n]*+
      (?: (?P<assignment>[=:]) [^\S\n]*+
          (?: '(?P<single>(?:[^'\\]|\\.)*+)'
            | "(?P<double>(?:[^"\\]|\\.)*+)"
            | (?!['"]) (?P<bare>[^\n]*+) )
        | (?=\n|\#|\Z) )
    """,
    re.DOTALL | re.VERBOSE,
)
_ESCAPE: Final = re.compile(r"\\(?:0([0-3][0-7]{2})|(.))", re.DOTALL)
_DOUBLE_ESCAPES: Final = {"$": "$$", **dict(zip('abfnrtv"\\', '\a\b\f\n\r\t\v"\\', strict=True))}
_HASH: Final = re.compile(r"\$\d\w{0,2}\$(?:[\w=,]{1,32}\$)?[A-Za-z_]")


def parse_raw(
    name: str,
    data: bytes,
    environment: Mapping[str, str],
    *,
    is_strict: bool = True,
    skips: bool = False,
) -> dict[str, str]:
    """Return literal values, or raise ComposeError. The last assignment to a name wins.

    Unless `is_strict`, accept `export` and spaces around `=`. With `skips`, omit invalid lines.
    """
    values: dict[str, str] = {}
    text = decode(name, data)
    for number, line in enumerate(text.split("\n" if "\n" in text else "\r"), 1):
        entry = line.removesuffix("\r").lstrip()
        if not entry or entry.startswith("#"):
            continue
        if not is_strict:
            entry = _LOOSE_NAME.sub(r"\1\2", entry)
        key, separator, value = entry.partition("=")
        if reason := _validate_line(key, entry):
            if not skips:
                raise ComposeError(reason, file=name, line=number)
        elif separator:
            values[key] = value
        elif key in environment:
            values[key] = environment[key]
    return values


def _validate_line(key: str, text: str) -> str:
    if not key:
        return "missing variable name before ="
    if " " in key or "\t" in key:
        return "the variable name contains whitespace; use NAME=VALUE, without `export`"
    return "contains a NUL byte" if "\0" in text else ""


def find_warnings(name: str, values: Mapping[str, str]) -> Iterator[str]:
    """Name the literal values that Compose would read differently."""
    for difference, pattern in _DIFFERENCES.items():
        if keys := ", ".join(key for key, value in values.items() if pattern.search(value)):
            yield (
                f"{name}: {difference} in {keys}, unlike in Compose: write the plain value, use"
                " secret_env_file, or confirm it with `format: raw`"
            )


def parse(
    name: str,
    data: bytes,
    environment: Mapping[str, str],
    values: dict[str, str],
    warn: Callable[[str], object] | None = None,
) -> None:
    """Add a file in Compose's format to `values`, or raise ComposeError for an invalid line.

    References come from `environment`, or else from `values`. A value that cannot be expanded is
    `Unusable`, because the same file may be a secret. With `warn`, an unset `${NAME}` is empty.
    """
    known: Mapping[str, str] = ChainMap(environment, values)  # type: ignore[arg-type]
    room = MAX_FILE_BYTES
    for number, statement in _statements(name, decode(name, data)):
        key = statement["name"]
        if not statement["assignment"]:
            values |= {key: environment[key]} if key in environment else {}
        elif statement["single"] is not None:
            values[key] = _unescape(statement["single"], {"'": "'"})
        else:
            if statement["double"] is not None:
                text = _unescape(statement["double"], _DOUBLE_ESCAPES)
            else:
                text = statement["bare"].partition(" #")[0].rstrip()
            if (room := room - variables.inserted_chars(text, known)) < 0:
                reason = f"variables expand to more than {MAX_FILE_BYTES >> 20} MiB"
                raise ComposeError(reason, file=name, line=number)
            values[key] = _expand(f"{name}:{number}", key, text, known, warn)


def _statements(name: str, text: str) -> Iterator[tuple[int, re.Match[str]]]:
    text = text if "\n" in text else text.replace("\r", "\n")
    position, number = 0, 1
    while position < len(text):
        if (statement := _STATEMENT.match(text, position)) is None:
            reason = "expected NAME=value or a comment; close the quote that starts a value"
            raise ComposeError(reason, file=name, line=number)
        if statement["name"]:
            yield number, statement
        position, number = statement.end(), number + statement[0].count("\n")


def _unescape(text: str, escapes: Mapping[str, str]) -> str:
    def replace(match: re.Match[str]) -> str:
        if match[1] and escapes is _DOUBLE_ESCAPES:
            return chr(int(match[1], 8))
        return escapes.get(match[2], match[0])

    return _ESCAPE.sub(replace, text)


def _expand(
    location: str,
    key: str,
    text: str,
    known: Mapping[str, str],
    warn: Callable[[str], object] | None,
) -> str:
    """Expand a value. A name after a plain `$` is never shown: it may be part of a password."""
    fix = "put the value in single quotes to keep it as it is"
    unset: variables.Unset = []
    try:
        value = variables.substitute(text, known, unset, as_compose=True)
    except ComposeError as error:
        return variables.Unusable(f"{location}: cannot expand {key}: {error.reason}")
    if _HASH.search(text.replace("$$", "")) or any(f"${{{n}}}" not in text for n, _ in unset):
        return variables.Unusable(
            f"{location}: {key} has a $ that Compose reads as the start of a variable, which is not"
            f" set or looks like part of a hash: {fix}"
        )
    for name, _ in unset:
        if warn is None:
            return variables.Unusable(
                f"{location}: {key} uses {name}, which is not set: set it, write ${{{name}:-}} for"
                f" an empty string, or {fix}"
            )
        warn(f"{location}: {name} is not set: using an empty string")
    return value

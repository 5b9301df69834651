"""Parse NAME=VALUE files for `env_file` and a service's --env-file, by Docker's rules.

Quotes are part of the value and nothing is expanded. A name without a value is copied from the
environment if it is set there.
"""

import re
from collections.abc import Iterator, Mapping
from typing import Final

from swarmd.ctl.compose.errors import ComposeError
from swarmd.ctl.compose.text import decode

_LOOSE_NAME: Final = re.compile(r"^(?:export[ \t]++(?!=))?([^\s=]++)(?:[ \t]++(=|$)[ \t]*)?")
_DIFFERENCES: Final = {
    "quotes are kept": re.compile("^[ \t]*['\"]"),
    "${NAME} is not expanded": re.compile(r"\$\{\w"),
    "$NAME and $$ are kept": re.compile(r"\$[A-Za-z_$]"),
    "a comment is kept": re.compile(r"[ \t]#"),
    "surrounding spaces are kept": re.compile(r"^[ \t]|[ \t]$"),
}


def parse(
    name: str, data: bytes, environment: Mapping[str, str], *, is_raw: bool = True
) -> dict[str, str]:
    """Return the file's variables, or raise ComposeError. The last assignment to a name wins.

    Unless `is_raw`, accept `export` and spaces around `=`, as Compose does.
    """
    variables: dict[str, str] = {}
    for number, line in enumerate(_split_lines(decode(name, data)), 1):
        text = line.lstrip()
        if not text or text.startswith("#"):
            continue
        if not is_raw:
            text = _LOOSE_NAME.sub(r"\1\2", text)
        key, separator, value = text.partition("=")
        if reason := _validate_line(key, text):
            raise ComposeError(reason, file=name, line=number)
        if separator:
            variables[key] = value
        elif key in environment:
            variables[key] = environment[key]
    return variables


def find_warnings(name: str, variables: Mapping[str, str]) -> Iterator[str]:
    """Name the variables that would have another value in Compose."""
    for difference, pattern in _DIFFERENCES.items():
        if keys := ", ".join(key for key, value in variables.items() if pattern.search(value)):
            yield (
                f"{name}: {difference} in {keys}, unlike in Compose: write the plain value, use"
                " secret_env_file, or confirm it with `format: raw`"
            )


def _split_lines(text: str) -> list[str]:
    """Split on LF or CRLF, or on CR if the text contains no LF."""
    return [line.removesuffix("\r") for line in text.split("\n" if "\n" in text else "\r")]


def _validate_line(key: str, text: str) -> str:
    """Return an error message for an invalid line. It omits the value, which may be a secret."""
    if not key:
        return "missing variable name before ="
    if " " in key or "\t" in key:
        return "the variable name contains whitespace; use NAME=VALUE, without `export`"
    return "contains a NUL byte" if "\0" in text else ""

"""Parse NAME=VALUE files for `env_file` and --env-file, following Docker's rules.

Quotes are part of the value and nothing is expanded. A name without a value is copied from the
environment if it is set there.
"""

from collections.abc import Mapping

from swarmd.ctl.compose.errors import ComposeError
from swarmd.ctl.compose.text import decode


def parse(name: str, data: bytes, environment: Mapping[str, str]) -> dict[str, str]:
    """Return the file's variables, or raise ComposeError. The last assignment to a name wins."""
    variables: dict[str, str] = {}
    for number, line in enumerate(_split_lines(decode(name, data)), 1):
        text = line.lstrip()
        if not text or text.startswith("#"):
            continue
        key, separator, value = text.partition("=")
        if reason := _validate_line(key, text):
            raise ComposeError(reason, file=name, line=number)
        if separator:
            variables[key] = value
        elif key in environment:
            variables[key] = environment[key]
    return variables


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

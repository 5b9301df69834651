"""Files of NAME=VALUE lines, as Docker reads them: a stack's env_file, and --env-file.

Quotes are part of a value, nothing is expanded, and a name alone takes its value from the
environment, if it has one there.
"""

from collections.abc import Mapping

from swarmd.ctl.compose.errors import ComposeError, excerpt
from swarmd.ctl.compose.text import decode


def parse(name: str, data: bytes, environment: Mapping[str, str]) -> dict[str, str]:
    """The variables that the file sets; of a repeated name, the last one. Raises ComposeError."""
    found: dict[str, str] = {}
    for number, line in enumerate(_lines(decode(name, data)), 1):
        text = line.lstrip()
        if not text or text.startswith("#"):
            continue
        key, sign, value = text.partition("=")
        if fault := _fault(key, text):
            raise ComposeError(fault, file=name, line=number)
        if sign:
            found[key] = value
        elif key in environment:
            found[key] = environment[key]
    return found


def _lines(text: str) -> list[str]:
    """Split at line feeds, with or without a carriage return; in old files, at those alone."""
    return [line.removesuffix("\r") for line in text.split("\n" if "\n" in text else "\r")]


def _fault(key: str, text: str) -> str:
    """Why the line is refused, without its value, which may be a secret."""
    if not key:
        return "there is no name before the ="
    if " " in key or "\t" in key:
        return f"{excerpt(key)!r} is not a variable name: it has a space; write NAME=VALUE"
    return "holds a zero byte" if "\0" in text else ""

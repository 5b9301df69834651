"""Recognize the files of other process managers, and say how to run their programs."""

import re
import shlex
from pathlib import Path
from typing import Final

from swarmd.ctl.compose import yaml_reader
from swarmd.ctl.compose.errors import ComposeError
from swarmd.errors import InvalidArgumentError

_PROCFILE: Final = re.compile(r"Procfile(\.\w+)?")
_PM2_FILE: Final = re.compile(r"(ecosystem|pm2)(\.[\w-]+)*\.(c?js|mjs|json|ya?ml)")
_PM2_TEXT: Final = re.compile(rb'(?m)^(module\.exports|export default|apps:)|\A\s*{\s*"apps"')
_UNIT_SUFFIXES: Final = (".service", ".timer", ".socket")
_UNIT_TEXT: Final = re.compile(rb"(?m)^\[(Unit|Service|Timer|Socket)\]")
_SECTION: Final = re.compile(rb"(?m)^(\xef\xbb\xbf)?\[[\w-]+(:.+)?\]")
_EACH: Final = (
    "with `swarmd start NAME -- COMMAND`, or give each a service with `image: host` in a"
    " compose.yml"
)


def read_compose(path: str, data: bytes) -> yaml_reader.Document:
    """Parse a Compose file. Raise InvalidArgumentError if it is invalid or has another format."""
    try:
        document = yaml_reader.read(path, data)
    except ComposeError as error:
        if advice := describe(path, data):
            raise InvalidArgumentError(advice) from error
        raise
    has_services = isinstance(document.value, dict) and "services" in document.value
    if not has_services and (advice := describe(path, data)):
        raise InvalidArgumentError(advice)
    return document


def describe(path: str, data: bytes = b"") -> str:
    """Return what to do with a file that is not a Compose file, or "" if its format is unknown."""
    name = Path(path).name
    if name.endswith(_UNIT_SUFFIXES) or is_unit(data):
        command = f"swarmctl stack from-systemd {shlex.quote(path)}"
        return f"{path} is a systemd unit: save the output of `{command}` as compose.yml"
    if _SECTION.search(data):
        return f"{path} is not a Compose file: deploy a supervisord.conf alone and by its path"
    if _PROCFILE.fullmatch(name):
        return f"{path} is a Procfile: run each of its commands {_EACH}"
    if _PM2_FILE.fullmatch(name) or _PM2_TEXT.search(data):
        return f"{path} is a PM2 file: run each of its apps {_EACH}"
    return ""


def is_unit(data: bytes) -> bool:
    return bool(_UNIT_TEXT.search(data))

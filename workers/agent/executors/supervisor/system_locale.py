"""The locale that host processes inherit, as they do from systemd and supervisord."""

import contextlib
import functools
import os
import re
from collections.abc import Iterable, Mapping
from pathlib import Path
from typing import Final

from swarmd.errors import InvalidArgumentError
from swarmd.rules.runtime import env_files

_FILES: Final = (Path("/etc/locale.conf"), Path("/etc/default/locale"))
_VARIABLE: Final = re.compile("LANG|LANGUAGE|LC_[A-Z]+")


@functools.cache
def current() -> Mapping[str, str]:
    """Return this host's locale variables. They are read once, so a restart needs no disk."""
    return read(_FILES, os.environ)


def read(files: Iterable[Path], environment: Mapping[str, str]) -> dict[str, str]:
    """Return the variables of the first file that selects a locale, or else the node's own.

    The files take precedence, because an SSH client can send a locale that the host lacks.
    """
    for path in files:
        with contextlib.suppress(OSError, InvalidArgumentError):
            variables = _select(env_files.parse(path.read_bytes(), str(path)))
            if set(variables.values()) - {"C", "POSIX"}:
                return variables
    return _select(environment)


def _select(variables: Mapping[str, str]) -> dict[str, str]:
    if everything := variables.get("LC_ALL"):
        return {"LANG": everything}  # LC_ALL would override the service's own variables.
    return {name: value for name, value in variables.items() if value and _VARIABLE.fullmatch(name)}

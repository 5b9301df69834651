"""Describe the command of `start NAME -- COMMAND` as a service."""

import os
import shlex
import shutil
import subprocess
import sys
from collections.abc import Sequence
from pathlib import Path
from typing import Final

from swarmd.ctl.json_messages import Fields
from swarmd.ctl.output import words
from swarmd.ctl.output.render import echo_wrapped
from swarmd.errors import InvalidArgumentError
from swarmd.launcher import swarmd_command
from swarmd.rpc.local_socket import invoking_user
from swarmd.text import is_unicode

_ENVIRONMENT: Final = "PYTHONUNBUFFERED=1"
_MONITOR: Final = "2s"  # how long a start or restart waits to see that the program keeps running


class NewProgram:
    """A command as it would run in the user's shell. Raises InvalidArgumentError if it cannot."""

    def __init__(self, name: str, command: Sequence[str]) -> None:
        self._name = name
        self._user = invoking_user()
        self._directory = _working_directory()
        self._command = [_find_executable(command[0], self._directory), *command[1:]]
        for text in (name, self._directory, *self._command):
            if not is_unicode(text):
                raise InvalidArgumentError(f"{text!a} is not UTF-8 text")

    def spec(self, node_id: str) -> Fields:
        container = {
            "image": "host",
            "args": list(map(_literal, self._command)),
            "dir": _literal(self._directory),
            "user": self._user,
            "env": [_ENVIRONMENT],
        }
        return {
            "annotations": {"name": self._name},
            "task": {
                "container": container,
                "restart": {"condition": "ANY"},
                "placement": {"constraints": [f"node.id=={node_id}"]},
            },
            "replicated": {"replicas": 1},
            "update": {"parallelism": 1, "monitor": _MONITOR},
        }

    def show(self, hostname: str) -> None:
        echo_wrapped(shlex.join(self._command), "Command   ")
        echo_wrapped(f"as {self._user}, in {self._directory}, on {hostname}", "Runs      ")
        echo_wrapped(f"{_ENVIRONMENT}, and none from this shell", "Variables ")


def _working_directory() -> str:
    """Return the directory as the shell names it, so that a link such as `current` is kept."""
    try:
        physical, logical = Path.cwd(), Path(os.environ.get("PWD", ""))
    except OSError as error:
        raise InvalidArgumentError(f"cannot use the current directory: {error.strerror}") from error
    is_same = logical.is_absolute() and os.path.realpath(logical) == str(physical)
    return str(logical if is_same else physical)


def _find_executable(name: str, directory: str) -> str:
    """Search the shell's PATH. Links are kept, because a virtual environment depends on them."""
    if found := shutil.which(name):
        return str(Path(directory, found))
    hint = "check the name, or give its full path"
    if os.path.isfile(name):  # noqa: PTH113 - never raises
        hint = f"name its interpreter, or make it executable and write ./{os.path.relpath(name)}"
    elif "=" in name:
        name, hint = f"{name.partition('=')[0]}=...", "to set variables, begin with `env`"
    elif " " in name:
        hint = "remove the quotes, or begin with `sh -c`"
    raise InvalidArgumentError(f"{name!r} is not an executable program: {hint}")


def _literal(text: str) -> str:
    """Keep the node from expanding the text as a template."""
    return text.replace("{{", words.LITERAL_BRACES)


def start_node(arguments: Sequence[str]) -> None:
    """Run `swarmd start`, and exit if it fails."""
    program = swarmd_command()
    result = subprocess.run([*program, "start", *arguments], stdout=subprocess.DEVNULL, check=False)  # noqa: S603
    if result.returncode:
        sys.exit(result.returncode)
    echo_wrapped("Started swarmd")

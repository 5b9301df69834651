"""Locate the executable for a task's command."""

import os
import stat
from collections.abc import Sequence
from pathlib import Path

from swarmd.system.sandbox.mount_plan import PathRule, RuleKind, host_path
from workers.agent.executors.errors import RejectedError
from workers.agent.executors.path_calls import accessing


def find(
    argv: Sequence[str],
    search_path: str,
    directory: str,
    *,
    must_exist: bool = True,
    rules: Sequence[PathRule] = (),
    is_path_secret: bool = False,
) -> str:
    """Resolve argv[0] against the task's PATH or working directory, and its bind mounts.

    Raise RejectedError if there is no such executable, or if `must_exist` is set and the directory
    is missing.
    """
    if not argv:
        raise RejectedError("command: a host process needs a command or args")
    is_tmpfs = any(rule.kind == RuleKind.TMPFS and rule.target == directory for rule in rules)
    with accessing(path := host_path(rules, directory)):
        if must_exist and not is_tmpfs and not Path(path).is_dir():
            raise RejectedError(f"dir: {directory} is not a directory on this host")
    name = argv[0]
    if "/" in name:
        file = os.path.normpath(os.path.join(directory, name))  # noqa: PTH118
        if reason := _executable_error(host_path(rules, file)):
            raise RejectedError(f"command: {name} {reason}{_quoting_hint(name)}")
        return file
    for entry in search_path.split(":"):
        file = f"{entry}/{name}"
        if entry.startswith("/") and _executable_error(host_path(rules, file)) == "":
            return file
    searched = "$PATH" if is_path_secret else search_path
    raise RejectedError(f"command: {name} is not found in {searched}{_quoting_hint(name)}")


def _quoting_hint(name: str) -> str:
    """Return a hint if a whole command line appears to have been passed as one argument."""
    if len(name.split()) < 2:  # noqa: PLR2004
        return ""
    return (
        ": the whole string was treated as the program name; pass the arguments separately"
        f" after the image, without enclosing quotes: host {name}"
    )


def _executable_error(file: str) -> str:
    try:
        with accessing(file):
            mode = os.stat(file).st_mode  # noqa: PTH116 - avoids a Path object per PATH entry
    except OSError as error:
        return f"cannot be run: {error.strerror}"
    if not stat.S_ISREG(mode):
        return "is not a file"
    return "" if mode & 0o111 else "is not executable"

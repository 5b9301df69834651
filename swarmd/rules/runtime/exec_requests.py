"""Validate and describe requests to run a command in a task or to copy its files."""

import shlex
from typing import Final

from swarmd.api.protos.exec_pb2 import ExecRequest
from swarmd.errors import InvalidArgumentError

OPERATION: Final = "exec"
CANNOT_RUN: Final = 126
NOT_FOUND: Final = 127
"""The exit codes of a command that did not start, as in a shell."""


def check(request: ExecRequest) -> None:
    """Raise InvalidArgumentError if the request is incomplete or contradictory."""
    paths = [path for path in (request.download_path, request.upload_path) if path]
    if len(paths) + bool(request.command) != 1:
        raise InvalidArgumentError("specify either a command or one path to copy")
    if request.command and not request.command[0]:
        raise InvalidArgumentError("the command name is empty")
    has_terminal = request.HasField("terminal")
    if paths and (has_terminal or request.detach):
        raise InvalidArgumentError("a copy cannot have a terminal or be detached")
    if request.directory and not request.directory.startswith("/"):
        raise InvalidArgumentError(
            f'invalid working directory "{request.directory}": must be an absolute path'
        )
    for entry in request.env:
        name, equals, _ = entry.partition("=")
        if not (name and equals):
            raise InvalidArgumentError(f'invalid environment variable "{name}": use NAME=VALUE')
    texts = (*request.command, *paths, *request.env, request.user, request.directory)
    if any("\0" in text for text in texts):
        raise InvalidArgumentError("arguments, paths and variables cannot contain a null byte")


def describe(request: ExecRequest) -> str:
    """Describe the request for the journal, without its variables, which may contain secrets."""
    if request.download_path:
        return f"from {shlex.quote(request.download_path)}"
    if request.upload_path:
        return f"to {shlex.quote(request.upload_path)}"
    return shlex.join(request.command)

"""Run system tools such as `ip`, `bridge`, `nft` and `iptables`, with a timeout."""

import asyncio
import contextlib
import json
import re
import subprocess
from collections.abc import Iterator, Sequence
from typing import Any, Final, NamedTuple

from swarmd.common.concurrency import time_limit
from swarmd.errors import SwarmError

_TIMEOUT: Final = 20.0
_FAILED_BATCH_LINE: Final = re.compile(r"Command failed -:(\d+)")


class CommandError(SwarmError):
    """A command could not be started, timed out or failed."""


class CommandResult(NamedTuple):
    """The output of a command, and the PID by which netlink events refer to it."""

    stdout: str
    pid: int


def run(*command: str, stdin: str = "") -> str:
    """Run a command in the calling thread's network namespace and return its output.

    This function blocks. Raises CommandError.
    """
    with _translate_errors(command):
        result = subprocess.run(  # noqa: S603  no shell is involved
            command, input=stdin.encode(), capture_output=True, timeout=_TIMEOUT, check=False
        )
    if result.returncode:
        raise CommandError(_describe_failure(command, stdin, result.stderr))
    return result.stdout.decode()


async def run_async(*command: str, stdin: str = "") -> CommandResult:
    """Run a command, and kill it if the calling task is cancelled. Raises CommandError."""
    with _translate_errors(command):
        process = await asyncio.create_subprocess_exec(
            *command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=subprocess.PIPE
        )
        try:
            async with time_limit(_TIMEOUT):
                stdout, stderr = await process.communicate(stdin.encode())
        finally:
            if process.returncode is None:
                process.kill()
                await process.wait()
    if process.returncode:
        raise CommandError(_describe_failure(command, stdin, stderr))
    return CommandResult(stdout.decode(), process.pid)


async def run_json(*command: str) -> list[dict[str, Any]]:
    """Run `ip -json` or `bridge -json` and return the objects it prints. Raises CommandError."""
    return parse_json((await run_async(*command)).stdout)


def parse_json(output: str) -> list[dict[str, Any]]:
    """Parse iproute2's JSON, dropping the empty objects that it prints for filtered entries."""
    try:
        entries = json.loads(output or "[]")
    except ValueError as error:
        raise CommandError(f"invalid JSON from ip or bridge: {error}") from error
    return [entry for entry in entries if entry] if isinstance(entries, list) else []


@contextlib.contextmanager
def _translate_errors(command: Sequence[str]) -> Iterator[None]:
    try:
        yield
    except (TimeoutError, subprocess.TimeoutExpired) as error:
        raise CommandError(f"{' '.join(command)}: timed out after {_TIMEOUT:g} s") from error
    except OSError as error:
        raise CommandError(f"cannot run {command[0]}: {error.strerror}") from error


def _describe_failure(command: Sequence[str], stdin: str, stderr: bytes) -> str:
    """Return a one-line error message. For `-batch`, it names the input line that failed."""
    lines = stderr.decode(errors="replace").strip().splitlines() or ["failed without a message"]
    batch = dict(enumerate(stdin.splitlines(), 1))
    if (match := _FAILED_BATCH_LINE.fullmatch(lines[-1])) and int(match[1]) in batch:
        return f"{command[0]} {batch[int(match[1])]}: {' '.join(lines[:-1])}"
    if command[0] == "nft":
        del lines[1:]  # the remaining lines repeat the input and underline the error
    return f"{' '.join(command)}: {' '.join(lines)}"

"""The programs that change the kernel's network: `nft`, `ip`, `bridge`, `iptables`."""

import asyncio
import json
from typing import Any, Final

from swarmd.clock import time_limit
from swarmd.errors import SwarmError

_SECONDS: Final = 20.0


class CommandError(SwarmError):
    """A program refused; the sentence is what it said."""


async def run(*command: str, text: str = "") -> str:
    """What it prints; raises ProgramError, also where it is not installed."""
    return (await _run(command, text))[1]


async def run_known(*command: str, text: str = "") -> int:
    """The id that its process had: the kernel says with it who changed something."""
    return (await _run(command, text))[0]


async def _run(command: tuple[str, ...], text: str) -> tuple[int, str]:
    pipe = asyncio.subprocess.PIPE
    try:
        process = await asyncio.create_subprocess_exec(
            *command, stdin=pipe, stdout=pipe, stderr=pipe
        )
    except OSError as error:
        raise CommandError(f"cannot run {command[0]}: {error.strerror}") from error
    try:
        async with time_limit(_SECONDS):
            output, complaint = await process.communicate(text.encode())
    except TimeoutError as error:
        raise CommandError(f"{' '.join(command)} took more than {_SECONDS:.0f} s") from error
    finally:
        if process.returncode is None:
            process.kill()
            await process.wait()
    if process.returncode:
        first = next(iter(complaint.decode(errors="replace").splitlines()), "no reason given")
        raise CommandError(f"{' '.join(command)}: {first}")
    return process.pid, output.decode()


async def ask(*command: str) -> list[dict[str, Any]]:
    """The objects that `ip` or `bridge` prints as JSON."""
    found = json.loads(await run(*command) or "[]")
    return [one for one in found if one]

"""Measure, send and receive a directory with `du` and GNU tar.

A stream consists of the archive, an empty message and the source's checksum. The checksum is taken
after the archive, so it also reveals a process that still writes to the source.

tar runs as the node's user, which is necessary to keep the owners. It opens each file relative to
its directory without following links, and extracts into a directory that is private until it ends.
"""

import asyncio
import contextlib
import subprocess
import sys
from collections.abc import AsyncIterator
from pathlib import Path
from typing import Final

from swarmd.common.concurrency import OwnedTasks
from swarmd.rpc.node_calls import MAX_MESSAGE_BYTES, NodeStream
from swarmd.system.commands import CommandError
from workers.agent.data import checksum

_TAR: Final = ("tar", "--file=-", "--blocking-factor=256", "--acls", "--xattrs", "--warning=none")
_MAX_ERROR_BYTES: Final = 500


async def measure(path: Path) -> tuple[int, int]:
    """Return the disk usage and the time of the last change. Files may disappear meanwhile."""
    flags = ("--summarize", "--block-size=1", "--time", "--time-style=+%s")
    size, changed_at, *_ = (await _output("du", *flags, f"{path}/.", check=False) or b"0 0").split()
    return int(size), max(0, int(changed_at))


async def send(path: Path, stream: NodeStream, *, numeric_owners: bool) -> None:
    flags = ["--numeric-owner"] if numeric_owners else []
    async with _running(*_TAR, "--create", "--sparse", *flags, f"--directory={path}", ".") as tar:
        assert tar.stdout is not None
        while chunk := await tar.stdout.read(MAX_MESSAGE_BYTES):
            await stream.send(chunk)
    await stream.send(b"")
    await stream.send(await _checksum(path))


async def receive(path: Path, stream: NodeStream) -> None:
    """Fill an empty directory, and return once it is verified and on the disk."""
    flags = ("--extract", "--preserve-permissions", "--read-full-records")
    async with _running(*_TAR, *flags, f"--directory={path}") as tar:
        assert tar.stdin is not None
        while chunk := await stream.receive():
            with contextlib.suppress(ConnectionError):
                tar.stdin.write(chunk)
                await tar.stdin.drain()
            if tar.returncode:
                break
        tar.stdin.close()
    async with _running("sync", "--file-system", str(path)):
        if await _checksum(path) != await stream.receive():
            raise CommandError(
                "the copy differs from the source: check that no other process writes to the source"
            )


async def _checksum(path: Path) -> bytes:
    return await _output(sys.executable, "-I", "-S", checksum.__file__, str(path))


async def _output(*command: str, check: bool = True) -> bytes:
    async with _running(*command, check=check) as process:
        assert process.stdout is not None
        return await process.stdout.read()


@contextlib.asynccontextmanager
async def _running(*command: str, check: bool = True) -> AsyncIterator[asyncio.subprocess.Process]:
    """Run a command, and wait for it after the block. With `check`, its first error stops it."""
    process = await asyncio.create_subprocess_exec(
        *command,
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
        stderr=subprocess.PIPE if check else subprocess.DEVNULL,
        limit=MAX_MESSAGE_BYTES,
        pipesize=MAX_MESSAGE_BYTES,
    )
    try:
        async with OwnedTasks() as owned:
            error = owned.start(_first_error(process))
            yield process
            if await process.wait() and check:
                raise CommandError(await error or f"{command[0]} exited with {process.returncode}")
    finally:
        _kill(process)
        await process.communicate()


async def _first_error(process: asyncio.subprocess.Process) -> str:
    """Return the first error message. tar would continue after it, even on a full disk."""
    if process.stderr is None or not (line := await process.stderr.readline()):
        return ""
    _kill(process)
    return line[-_MAX_ERROR_BYTES:].decode(errors="replace").strip()


def _kill(process: asyncio.subprocess.Process) -> None:
    if process.returncode is None:
        with contextlib.suppress(ProcessLookupError):
            process.kill()

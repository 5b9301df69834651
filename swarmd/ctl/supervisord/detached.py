"""Run a move in its own session, so that it continues if its client is killed.

The manager cannot run it, because the leader may be another host.
"""

import asyncio
import contextlib
import os
import pickle
import signal
import socket
import subprocess
import sys
from collections.abc import AsyncIterator, Awaitable, Callable
from typing import Final

import click

from swarmd.ctl.client.connection import CALL_TIMEOUT_SECONDS, Control, with_control
from swarmd.errors import SwarmError
from swarmd.launcher import python_command
from swarmd.state.state_dir import StateDir
from swarmd.system import libc
from swarmd.system.files.file_locks import try_lock

_POLL_SECONDS: Final = 0.05


@contextlib.asynccontextmanager
async def lock(state_dir: StateDir) -> AsyncIterator[int]:
    """Wait for the node's other moves, and yield the descriptor that excludes further ones."""
    with (state_dir.root / "move.lock").open("ab") as file:
        if not try_lock(file.fileno()):
            click.echo("Waiting for an earlier move to finish", err=True)
        while not try_lock(file.fileno()):  # noqa: ASYNC110 - a thread could not be cancelled
            await asyncio.sleep(_POLL_SECONDS)
        yield file.fileno()


async def run(
    lock: int, control: Control, function: Callable[..., Awaitable[int]], *arguments: object
) -> int:
    """Call `function(control, *arguments)` in another process, and copy its output.

    The output goes through files, because a pipe or a terminal can block or close.
    """
    with contextlib.ExitStack() as stack:
        job, *outputs = (
            stack.enter_context(os.fdopen(libc.memfd_create("move"), "r+b", 0)) for _ in range(3)
        )
        pickle.dump((control.settings, function, arguments), job)
        job.seek(0)
        reader, writer = (stack.enter_context(end) for end in socket.socketpair())
        await asyncio.to_thread(
            subprocess.run,
            python_command(__name__, str(writer.fileno()), flags="u"),
            stdin=job,
            stdout=outputs[0],
            stderr=outputs[0] if _has_one_output() else outputs[1],  # this keeps their order
            pass_fds=(lock, writer.fileno()),
            start_new_session=True,
        )
        writer.close()
        try:
            status = await _follow(reader, [file.fileno() for file in outputs])
        except asyncio.CancelledError:
            click.echo("The move continues in the background: see `swarmd status`", err=True)
            raise
    if not status:
        raise SwarmError("the move was interrupted: see `swarmd status`, and run this again")
    return status[0]


def _has_one_output() -> bool:
    return os.path.sameopenfile(1, 2)


async def _follow(result: socket.socket, outputs: list[int]) -> bytes:
    offsets, status = [0, 0], None
    while status is None:
        await asyncio.sleep(_POLL_SECONDS)
        with contextlib.suppress(BlockingIOError):
            status = result.recv(1, socket.MSG_DONTWAIT)
        for index, file in enumerate(outputs):
            data = os.pread(file, os.fstat(file).st_size, offsets[index])
            offsets[index] += len(data)
            click.echo(data, nl=False, err=bool(index))
    return status


def _main() -> None:
    if os.fork():  # a tool that kills the client's descendants must not find this process
        os._exit(0)
    for number in (signal.SIGTERM, signal.SIGHUP):  # sent to a whole login session at its end
        signal.signal(number, lambda *_: None)
    socket.setdefaulttimeout(CALL_TIMEOUT_SECONDS)  # Supervisor's client has no timeout
    settings, function, arguments = pickle.load(sys.stdin.buffer)  # noqa: S301 - from `run`
    command = click.Command("move", callback=lambda: with_control(function)(*arguments))
    try:
        command.main([], "swarmd", obj=settings)
    except SystemExit as result:
        with contextlib.suppress(OSError):
            os.write(int(sys.argv[1]), bytes([bool(result.code)]))


if __name__ == "__main__":
    _main()

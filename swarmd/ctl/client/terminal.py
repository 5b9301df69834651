"""Connect this process's standard streams and terminal to a remote command."""

import asyncio
import os
import select
import signal
import termios
import threading
import tty
from collections.abc import Iterator
from concurrent.futures import CancelledError
from contextlib import AsyncExitStack, contextmanager, suppress
from typing import Final

from swarmd.api.protos.exec_pb2 import ExecRequest, TerminalSize
from swarmd.common.concurrency import Changes, OwnedTasks
from swarmd.errors import SwarmError
from swarmd.rpc.exec_calls import RemoteCommand

STDIN, STDOUT, STDERR = 0, 1, 2
_READ_BYTES: Final = 256 << 10
_BROKEN_PIPE: Final = 128 + signal.SIGPIPE


def has_user() -> bool:
    """Return whether the input and output are a terminal that this process may take over."""
    if os.environ.get("CI") or not (os.isatty(STDIN) and os.isatty(STDOUT)):
        return False
    with suppress(OSError):  # it is not the controlling terminal
        return os.tcgetpgrp(STDIN) == os.getpgrp()  # a background job would be suspended
    return True


def terminal_size() -> TerminalSize:
    """Return the size of the local terminal, or the traditional size if there is none."""
    for descriptor in (STDOUT, STDIN, STDERR):
        with suppress(OSError):
            columns, rows = os.get_terminal_size(descriptor)
            return TerminalSize(rows=rows, columns=columns)
    return TerminalSize(rows=24, columns=80)


async def attach(command: RemoteCommand, request: ExecRequest) -> int:
    """Copy the streams until the command exits, and return its exit code."""
    async with AsyncExitStack() as stack, OwnedTasks() as owned:
        # The event loop cannot handle Ctrl+C while a write blocks. Exiting ends the command too.
        stack.callback(signal.signal, signal.SIGINT, signal.signal(signal.SIGINT, signal.SIG_DFL))
        if request.HasField("terminal"):
            if request.stdin:
                stack.enter_context(_raw_mode())
            _ = owned.start(_forward_resizes(command))
        if request.stdin:
            # A thread works with every kind of file, and leaves the shared descriptor blocking.
            arguments = (command, asyncio.get_running_loop())
            threading.Thread(target=_forward_input, args=arguments, daemon=True).start()
        try:
            while (output := await command.read()) is not None:
                _write(STDOUT if output.stdout else STDERR, output.stdout or output.stderr)
        except BrokenPipeError:
            return _BROKEN_PIPE
        except OSError as error:
            raise SwarmError(f"cannot write the command's output: {error.strerror}") from error
    return command.exit_code or 0


def _forward_input(command: RemoteCommand, loop: asyncio.AbstractEventLoop) -> None:
    async def send(data: bytes) -> None:
        await (command.write(data) if data else command.close_stdin())

    while True:
        data = _read()
        sending = send(data)
        try:
            asyncio.run_coroutine_threadsafe(sending, loop).result()
        except (RuntimeError, CancelledError):  # The command has exited, and so has the loop.
            with suppress(RuntimeError, ValueError):
                sending.close()
            return
        if not data:
            return


def _read() -> bytes:
    while True:
        try:
            return os.read(STDIN, _READ_BYTES)
        except BlockingIOError:
            select.select([STDIN], [], [])
        except OSError:
            return b""


def _write(descriptor: int, data: bytes) -> None:
    """Write all data. Blocking here is what makes the command wait for a slow reader."""
    while data:
        try:
            data = data[os.write(descriptor, data) :]
        except BlockingIOError:
            select.select([], [descriptor], [])


@contextmanager
def _raw_mode() -> Iterator[None]:
    """Pass every key to the remote terminal, and restore the local one even on SIGTERM."""
    saved = termios.tcgetattr(STDIN)

    def restore() -> None:
        with suppress(termios.error):
            termios.tcsetattr(STDIN, termios.TCSADRAIN, saved)

    def terminate(number: int, _: object) -> None:
        restore()
        os._exit(128 + number)

    previous = signal.signal(signal.SIGTERM, terminate)
    tty.setraw(STDIN, termios.TCSADRAIN)
    try:
        yield
    finally:
        restore()
        signal.signal(signal.SIGTERM, previous)


async def _forward_resizes(command: RemoteCommand) -> None:
    loop, resizes = asyncio.get_running_loop(), Changes()
    loop.add_signal_handler(signal.SIGWINCH, resizes.notify)
    try:
        async for _ in resizes:
            await command.resize(terminal_size())
    finally:
        loop.remove_signal_handler(signal.SIGWINCH)

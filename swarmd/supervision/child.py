"""Spawn a subprocess, exchange messages with it, signal it and collect its exit status."""

import asyncio
import os
import signal
import subprocess
from collections.abc import Callable, Mapping
from typing import Protocol

from swarmd.common import logs
from swarmd.common.concurrency import wait_readable
from swarmd.ipc import messages
from swarmd.ipc.messages import BadMessageError, Down, Up
from swarmd.ipc.pipe import LineReader, LineWriter
from swarmd.supervision.command import Command, import_error, worker_environment
from swarmd.supervision.template import ForkedProcess, Template
from swarmd.supervision.worker_restarts import Limits
from swarmd.system import libc
from swarmd.system.processes import starvation
from swarmd.system.processes.forks import close_on_fork

MessageHandler = Callable[[Up], None]
ProcessHandle = ForkedProcess | subprocess.Popen[bytes]
log = logs.get_logger(__name__)


class Child(Protocol):
    """The process interface that a supervisor uses. `Process` is the real implementation."""

    pid: int

    def send(self, message: Down) -> None:
        """Send a message. It is dropped if the process has exited."""

    def terminate(self) -> None:
        """Send SIGTERM."""

    def kill(self) -> None:
        """Send SIGKILL."""

    def measure_starvation(self) -> starvation.LostSeconds:
        """Begin to measure the time that the process loses to a slow host."""

    async def wait(self) -> int:
        """Wait for the exit and all messages. Return the status, or the negated signal number."""

    async def diagnose_exit(self) -> str:
        """Return why the process exited without sending a message, or "" if that is unknown."""


class Spawn(Protocol):
    """A function that starts a child, or raises OSError."""

    def __call__(self, on_message: MessageHandler) -> Child: ...


def spawner(
    command: Command,
    limits: Limits,
    lock: int,
    environment: Mapping[str, str],
    template: Template,
) -> Spawn:
    """Return a function that starts real processes, which inherit the lock descriptor."""

    def spawn(on_message: MessageHandler) -> Child:
        return Process(command, limits, lock, environment, template=template, on_message=on_message)

    return spawn


class Process:
    """An operating system process, started on construction."""

    def __init__(
        self,
        command: Command,
        limits: Limits,
        lock: int,
        environment: Mapping[str, str],
        *,
        template: Template,
        on_message: MessageHandler,
    ) -> None:
        self._on_message = on_message
        self._command = command
        self._environment = environment
        stdin, down = os.pipe()
        up, status = os.pipe()
        try:
            close_on_fork(down)
            inherited = (status, lock, *command.listeners, *command.user_listeners)
            env = worker_environment(
                environment,
                limits,
                status,
                lock,
                command.listeners,
                user_listeners=command.user_listeners,
            )
            self._handle: ProcessHandle = template.fork(
                command.module, env, {stdin: 0, **{fd: fd for fd in inherited}}
            ) or subprocess.Popen(  # noqa: S603 - a fixed command line
                command.argv, stdin=stdin, pass_fds=inherited, env=env, start_new_session=True
            )
        except BaseException:
            os.close(down)
            os.close(up)
            raise
        finally:
            os.close(stdin)
            os.close(status)
        self.pid = self._handle.pid
        self._reader = LineReader(up, self._on_line, lambda: None)
        self._writer = LineWriter(down)
        self._exit = asyncio.create_task(  # noqa: TID251 - reaps the process even if nobody waits
            self._wait_for_exit(), name=f"wait for {self.pid}"
        )

    def send(self, message: Down) -> None:
        self._writer.write(messages.encode(message))

    def terminate(self) -> None:
        self._handle.send_signal(signal.SIGTERM)  # has no effect on a reaped process

    def kill(self) -> None:
        self._handle.send_signal(signal.SIGKILL)

    def measure_starvation(self) -> starvation.LostSeconds:
        return starvation.measure(self.pid)

    async def wait(self) -> int:
        return await asyncio.shield(self._exit)

    async def diagnose_exit(self) -> str:
        return await asyncio.to_thread(import_error, self._command, self._environment)

    async def _wait_for_exit(self) -> int:
        await wait_for_exit(self.pid)
        status = self._handle.wait()
        self._reader.drain()
        self._reader.close()
        self._writer.close()
        return status

    def _on_line(self, line: bytes) -> None:
        try:
            message = messages.decode_up(line)
        except BadMessageError as error:
            log.warning("ignored a message from a subprocess", extra=logs.fields(reason=error))
            return
        self._on_message(message)


async def wait_for_exit(pid: int) -> None:
    """Wait on a pidfd until the process exits. Return immediately if it does not exist.

    The PID of a child cannot be reused until the child is reaped.
    """
    try:
        descriptor = libc.pidfd_open(pid)
    except ProcessLookupError:
        return
    try:
        await wait_readable(descriptor)
    finally:
        os.close(descriptor)

"""One worker process: spawn it, hear it, TERM it, KILL it, learn how it ended."""

import asyncio
import os
import signal
import subprocess
from collections.abc import Callable, Mapping
from typing import Protocol

from swarmd import logs
from swarmd.ipc import messages
from swarmd.ipc.messages import BadMessageError, Down, Up
from swarmd.ipc.pipe import LineReader, LineWriter
from swarmd.supervision.command import Command, import_error, worker_environment
from swarmd.supervision.exits import wait_for_exit
from swarmd.supervision.restarts import Limits
from swarmd.supervision.template import ForkedProcess, Template

MessageHandler = Callable[[Up], None]
ProcessHandle = ForkedProcess | subprocess.Popen[bytes]
log = logs.get_logger(__name__)


class Child(Protocol):
    """What a supervisor needs of a process; Process is the real one."""

    pid: int

    def send(self, message: Down) -> None:
        """Say it down the pipe; nothing happens where the process is gone."""

    def terminate(self) -> None:
        """Ask it to stop."""

    def kill(self) -> None:
        """End it now."""

    async def wait(self) -> int:
        """Its exit status, or minus its signal, once all its messages were read."""

    async def diagnose_exit(self) -> str:
        """Why it ended without a report; empty where unknown."""


class Spawn(Protocol):
    """Starts a child whose words go to `hear`; raises OSError."""

    def __call__(self, on_message: MessageHandler) -> Child: ...


def spawner(
    command: Command,
    limits: Limits,
    lock: int,
    environment: Mapping[str, str],
    template: Template,
) -> Spawn:
    """Starts real processes; each holds the lock's descriptor as long as it lives."""

    def spawn(on_message: MessageHandler) -> Child:
        return Process(command, limits, lock, environment, template=template, on_message=on_message)

    return spawn


class Process:
    """A process of this host, started when this object is made."""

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
        self._hear = on_message
        self._command = command
        self._environment = environment
        stdin, down = os.pipe()
        up, status = os.pipe()
        try:
            handed = (status, lock, *command.listeners)
            given = worker_environment(environment, limits, status, lock, command.listeners)
            self._started: ProcessHandle = template.fork(
                command.module, given, {stdin: 0, **{one: one for one in handed}}
            ) or subprocess.Popen(  # noqa: S603  our own command line
                command.argv, stdin=stdin, pass_fds=handed, env=given, start_new_session=True
            )
        except BaseException:
            os.close(down)
            os.close(up)
            raise
        finally:
            os.close(stdin)
            os.close(status)
        self.pid = self._started.pid
        self._up = LineReader(up, self._take, lambda: None)
        self._down = LineWriter(down)
        self._end = asyncio.create_task(self._wait_end(), name=f"end of {self.pid}")

    def send(self, message: Down) -> None:
        self._down.write(messages.encode(message))

    def terminate(self) -> None:
        self._started.send_signal(signal.SIGTERM)  # has no effect on a reaped process

    def kill(self) -> None:
        self._started.send_signal(signal.SIGKILL)

    async def wait(self) -> int:
        return await asyncio.shield(self._end)

    async def diagnose_exit(self) -> str:
        return await asyncio.to_thread(import_error, self._command, self._environment)

    async def _wait_end(self) -> int:
        await wait_for_exit(self.pid)
        status = self._started.wait()
        self._up.drain()
        self._up.close()
        self._down.close()
        return status

    def _take(self, line: bytes) -> None:
        try:
            message = messages.decode_up(line)
        except BadMessageError as error:
            log.warning("ignored a message from a worker", extra=logs.fields(reason=error))
            return
        self._hear(message)

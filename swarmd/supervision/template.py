"""The process that workers are copied from: their imports are paid once, and kept in memory once.

Its own side is workers/template.py. It belongs to one parent, and starts with its first worker.
A copy is a child of the parent like any other process that it starts: the template forks twice,
and an orphan goes to the next process above it that takes orphans, which the parent is for that
moment. So the end of the template touches no worker.
"""

import asyncio
import contextlib
import ctypes
import json
import os
import select
import socket
import subprocess
from collections.abc import Iterator, Mapping
from typing import Any, Final

from swarmd import logs
from swarmd.clock import time_limit
from swarmd.supervision.template_process import TemplateProcess, source_mtime, start

log = logs.get_logger(__name__)
_IMPORT_SECONDS: Final = 20.0
_FORK_SECONDS: Final = 2.0
_END_SECONDS: Final = 1.0
IDLE_TIMEOUT_SECONDS: Final = 60.0
"""Without another worker to make. What starts badly fails before; later, its memory counts more."""
_LONGEST_ANSWER: Final = 1000
_SET_CHILD_SUBREAPER: Final = 36  # of prctl(2)
_GET_CHILD_SUBREAPER: Final = 37


class ForkedProcess:
    """A child that this process did not execute; what subprocess.Popen is to the others."""

    def __init__(self, pid: int) -> None:
        self.pid = pid
        self._status: int | None = None

    def send_signal(self, number: int) -> None:
        if self._status is None:  # until it is waited for, its id means nobody else
            os.kill(self.pid, number)

    def wait(self) -> int:
        if self._status is None:
            self._status = os.waitstatus_to_exitcode(os.waitpid(self.pid, 0)[1])
        return self._status


class Template:
    """Starts with the first worker that it is to prepare; ends unused, or by `close`."""

    def __init__(self, environment: Mapping[str, str]) -> None:
        self._environment = environment
        self._turn = asyncio.Lock()
        self._started: TemplateProcess | None = None
        self._closed = False
        self._unused: asyncio.TimerHandle | None = None

    async def prepare(self, module: str) -> None:
        """Return when it has imported what this worker needs, or will not.

        Who waits for this makes the copy before anybody else's turn comes.
        """
        async with self._turn:
            if not module or self._closed:
                return
            if self._unused is not None:
                self._unused.cancel()
            self._unused = asyncio.get_running_loop().call_later(IDLE_TIMEOUT_SECONDS, self.close)
            try:
                link = self._open()
                link.send(json.dumps({"module": module}).encode())
                async with time_limit(_IMPORT_SECONDS):
                    _read(await asyncio.get_running_loop().sock_recv(link, _LONGEST_ANSWER))
            except OSError as error:
                self._give_up(error)
            except BaseException:
                self._end()  # its answer would be taken for that to the next question
                raise

    def fork(
        self, module: str, environment: Mapping[str, str], descriptors: Mapping[int, int]
    ) -> ForkedProcess | None:
        """The worker that was prepared; it has our descriptors, each as the number beside it.

        None where there can be no copy: then it is to be executed.
        """
        if not module or self._started is None or self._turn.locked():
            return None
        try:
            return _fork(self._started.link, module, environment, descriptors)
        except OSError as error:
            self._give_up(error)
            return None

    def close(self) -> None:
        """End it, for good. Its copies live on."""
        self._closed = True
        if self._unused is not None:
            self._unused.cancel()
        if self._turn.locked() and self._started is not None:
            self._started.process.kill()  # who waits for its answer reads its end
        else:
            self._end()

    def _open(self) -> socket.socket:
        """To the template; to a new one where the code on disk was replaced since it started."""
        if self._started is not None and self._started.code_mtime != source_mtime():
            self._end()
        if self._started is None:
            self._started = start(self._environment)
        return self._started.link

    def _give_up(self, error: OSError) -> None:
        if not self._closed:
            log.warning("cannot copy a worker: executing it", extra=logs.fields(reason=error))
        self._end()

    def _end(self) -> None:
        if self._started is not None:
            process, link, _ = self._started
            self._started = None
            link.close()
            process.kill()
            with contextlib.suppress(subprocess.TimeoutExpired):  # a dead disk can hold it
                process.wait(_END_SECONDS)


def _fork(
    link: socket.socket,
    module: str,
    environment: Mapping[str, str],
    descriptors: Mapping[int, int],
) -> ForkedProcess:
    """Blocks, but no longer than to execute it would: the template is ready for this."""
    request = {
        "module": module,
        "environment": dict(environment),
        "descriptors": list(descriptors.values()),
    }
    with as_subreaper():
        socket.send_fds(link, [json.dumps(request).encode()], list(descriptors))
        if not select.select([link], [], [], _FORK_SECONDS)[0]:
            raise TimeoutError("it does not answer")
        return ForkedProcess(_read(link.recv(_LONGEST_ANSWER))["pid"])


def _read(line: bytes) -> dict[str, Any]:
    if not line:
        raise ConnectionResetError("it has ended")
    answer: dict[str, Any] = json.loads(line)
    return answer


@contextlib.contextmanager
def as_subreaper() -> Iterator[None]:
    """Be the parent of what loses its own below us meanwhile."""
    before, prctl = ctypes.c_int(), ctypes.CDLL(None).prctl
    prctl(_GET_CHILD_SUBREAPER, ctypes.byref(before), 0, 0, 0)
    prctl(_SET_CHILD_SUBREAPER, 1, 0, 0, 0)
    try:
        yield
    finally:
        prctl(_SET_CHILD_SUBREAPER, before.value, 0, 0, 0)

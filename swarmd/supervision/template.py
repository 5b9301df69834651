"""The client of the template process, a fork server that shares imports among subprocesses.

The server is in workers/template.py. It forks twice while the parent is a child subreaper, so each
new process becomes a direct child of the parent and is unaffected if the template exits.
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

from swarmd.common import logs
from swarmd.common.concurrency import first_of, wait_readable
from swarmd.supervision.template_process import TemplateProcess, source_mtime, start
from swarmd.system.libc import LIBC
from swarmd.system.processes import starvation
from swarmd.system.processes.forks import close_on_fork

log = logs.get_logger(__name__)
_IMPORT_SECONDS: Final = 20.0
_FORK_SECONDS: Final = 2.0
_EXIT_SECONDS: Final = 1.0
IDLE_TIMEOUT_SECONDS: Final = 60.0
"""Long enough to cover startup failures. After that, saving memory matters more."""
_MAX_RESPONSE_BYTES: Final = 1000
_SET_CHILD_SUBREAPER: Final = 36  # see prctl(2)
_GET_CHILD_SUBREAPER: Final = 37


class ForkedProcess:
    """A child forked by the template, with a subset of the subprocess.Popen interface."""

    def __init__(self, pid: int) -> None:
        self.pid = pid
        self._status: int | None = None

    def send_signal(self, number: int) -> None:
        if self._status is None:  # the PID cannot be reused until it is reaped
            os.kill(self.pid, number)

    def wait(self) -> int:
        if self._status is None:
            self._status = os.waitstatus_to_exitcode(os.waitpid(self.pid, 0)[1])
        return self._status


class Template:
    """A template process that starts on first use, and exits when it is idle or closed."""

    def __init__(self, environment: Mapping[str, str]) -> None:
        self._environment = environment
        self._lock = asyncio.Lock()
        self._server: TemplateProcess | None = None
        self._closed = False
        self._idle_timer: asyncio.TimerHandle | None = None

    async def prepare(self, module: str) -> None:
        """Wait until the template can fork the module, or has failed.

        The caller must then call `fork` without yielding to the event loop.
        """
        async with self._lock:
            if not module or self._closed:
                return
            if self._idle_timer is not None:
                self._idle_timer.cancel()
            self._idle_timer = asyncio.get_running_loop().call_later(
                IDLE_TIMEOUT_SECONDS, self.close
            )
            try:
                process, link, _ = self._connect()
                link.send(json.dumps({"module": module}).encode())
                timeout = starvation.expire(process.pid, _IMPORT_SECONDS)
                await first_of(wait_readable(link.fileno()), timeout)
                _parse_response(link.recv(_MAX_RESPONSE_BYTES))
            except OSError as error:
                self._handle_failure(error)
            except BaseException:
                self._stop_server()  # a late response would be matched with the next request
                raise

    def fork(
        self, module: str, environment: Mapping[str, str], descriptors: Mapping[int, int]
    ) -> ForkedProcess | None:
        """Fork the prepared module, or return None if the caller must execute it instead.

        `descriptors` maps this process's descriptors to their numbers in the child.
        """
        if not module or self._server is None or self._lock.locked():
            return None
        try:
            return _fork(self._server.link, module, environment, descriptors)
        except OSError as error:
            self._handle_failure(error)
            return None

    def close(self) -> None:
        """Stop the template permanently. Forked processes keep running."""
        self._closed = True
        if self._idle_timer is not None:
            self._idle_timer.cancel()
        if self._lock.locked() and self._server is not None:
            self._server.process.kill()  # the pending `prepare` sees EOF and cleans up
        else:
            self._stop_server()

    def _connect(self) -> TemplateProcess:
        """Return the template, restarting it if the code on disk has changed."""
        if self._server is not None and self._server.code_mtime != source_mtime():
            self._stop_server()
        if self._server is None:
            self._server = start(self._environment)
            close_on_fork(self._server.link.fileno())
        return self._server

    def _handle_failure(self, error: OSError) -> None:
        if not self._closed:
            log.warning(
                "cannot fork a subprocess: executing it instead", extra=logs.fields(reason=error)
            )
        self._stop_server()

    def _stop_server(self) -> None:
        if self._server is not None:
            process, link, _ = self._server
            self._server = None
            link.close()
            process.kill()
            with contextlib.suppress(subprocess.TimeoutExpired):  # it may be stuck in disk I/O
                process.wait(_EXIT_SECONDS)


def _fork(
    link: socket.socket,
    module: str,
    environment: Mapping[str, str],
    descriptors: Mapping[int, int],
) -> ForkedProcess:
    """Request a fork. This blocks, but no longer than an exec, because the template is idle."""
    request = {
        "module": module,
        "environment": dict(environment),
        "descriptors": list(descriptors.values()),
    }
    with as_subreaper():
        socket.send_fds(link, [json.dumps(request).encode()], list(descriptors))
        if not select.select([link], [], [], _FORK_SECONDS)[0]:
            raise TimeoutError("the template process is not responding")
        return ForkedProcess(_parse_response(link.recv(_MAX_RESPONSE_BYTES))["pid"])


def _parse_response(line: bytes) -> dict[str, Any]:
    if not line:
        raise ConnectionResetError("the template process has exited")
    response: dict[str, Any] = json.loads(line)
    return response


@contextlib.contextmanager
def as_subreaper() -> Iterator[None]:
    """Adopt orphaned descendants during the block."""
    previous, prctl = ctypes.c_int(), LIBC.prctl
    prctl(_GET_CHILD_SUBREAPER, ctypes.byref(previous), 0, 0, 0)
    prctl(_SET_CHILD_SUBREAPER, 1, 0, 0, 0)
    try:
        yield
    finally:
        prctl(_SET_CHILD_SUBREAPER, previous.value, 0, 0, 0)

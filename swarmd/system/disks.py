"""Test whether directories accept writes."""

import errno
import os
import select
import signal
import tempfile
from collections.abc import Iterable
from typing import Final

_PROBE_BYTES: Final = 64 << 10
DISK_ERRORS: Final = frozenset({errno.ENOSPC, errno.EDQUOT, errno.EROFS, errno.EIO})


def write_error(directories: Iterable[str | os.PathLike[str]]) -> str:
    """Describe the first directory whose disk is full, read-only or failing. This can block."""
    for directory in directories:
        try:
            with tempfile.TemporaryFile(buffering=0, dir=directory) as probe:
                os.posix_fallocate(probe.fileno(), 0, _PROBE_BYTES)
                probe.write(b"\0")
                os.fdatasync(probe.fileno())
        except OSError as error:
            if error.errno in DISK_ERRORS:
                return f"cannot write to {directory}: {error.strerror}"
    return ""


def write_error_within(directories: Iterable[str | os.PathLike[str]], seconds: float) -> str:
    """Run `write_error` in a child, because a stalled disk would keep this process from exiting.

    Raise TimeoutError or another OSError.
    """
    reader, writer = os.pipe()
    with os.fdopen(reader, "rb", buffering=0) as result:
        with os.fdopen(writer, "wb", buffering=0):
            if not (pid := os.fork()):
                try:
                    for descriptor in {1, 2} - {writer}:  # whoever reads them must not wait
                        os.dup2(reader, descriptor)
                    os.write(writer, os.fsencode(write_error(directories)) + b"\n")
                finally:
                    os._exit(0)
        poller = select.poll()
        poller.register(result, select.POLLIN)
        if not poller.poll(seconds * 1000):
            os.kill(pid, signal.SIGKILL)
            raise TimeoutError
        os.waitpid(pid, 0)
        return result.read(select.PIPE_BUF).decode(errors="replace").rstrip()

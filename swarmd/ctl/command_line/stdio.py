"""Handle closed standard streams and output errors without a traceback."""

import errno
import os
import stat
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from typing import IO, Any, Final

_STREAMS: Final = (("stdin", "r"), ("stdout", "w"), ("stderr", "w"))
_WRITE_ERRORS: Final = (errno.ENOSPC, errno.EDQUOT, errno.EFBIG, errno.EIO)


def is_null(stream: IO[Any]) -> bool:
    """Return whether a standard stream is /dev/null, as a closed one is in `guard_stdio`."""
    try:
        info = os.fstat(stream.fileno())
    except OSError:  # It has no descriptor.
        return False
    return stat.S_ISCHR(info.st_mode) and info.st_rdev == os.stat(os.devnull).st_rdev  # noqa: PTH116


@contextmanager
def guard_stdio() -> Iterator[None]:
    """Replace closed streams with /dev/null, and exit with status 1 if writing output fails."""
    for name, mode in _STREAMS:
        if getattr(sys, name) is None:  # after `>&-`, the next open file would reuse the descriptor
            setattr(sys, name, open(os.devnull, mode))  # noqa: PTH123, SIM115 - stays open
    try:
        yield
    except OSError as error:
        if error.errno not in _WRITE_ERRORS or error.filename is not None:
            raise
        sys.stderr.write(f"Error: cannot write output: {error.strerror}\n")
        os.dup2(os.open(os.devnull, os.O_WRONLY), sys.stdout.fileno())  # Python flushes at exit
        raise SystemExit(1) from error

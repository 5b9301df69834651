"""Where a command prints: output that is closed, or on a full disk, is no traceback."""

import errno
import os
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Final

_STREAMS: Final = (("stdin", "r"), ("stdout", "w"), ("stderr", "w"))
_FULL: Final = (errno.ENOSPC, errno.EDQUOT, errno.EFBIG, errno.EIO)


@contextmanager
def guard_stdio() -> Iterator[None]:
    """Have streams to read and print to; what takes no more ends it with 1 and a line."""
    for name, mode in _STREAMS:
        if getattr(sys, name) is None:  # as with `>&-`: the next file would get its number
            setattr(sys, name, open(os.devnull, mode))  # noqa: PTH123, SIM115  open to the end
    try:
        yield
    except OSError as error:
        if error.errno not in _FULL or error.filename is not None:
            raise
        sys.stderr.write(f"Error: cannot write it all: {error.strerror}\n")
        os.dup2(os.open(os.devnull, os.O_WRONLY), sys.stdout.fileno())  # Python tries once more
        raise SystemExit(1) from error

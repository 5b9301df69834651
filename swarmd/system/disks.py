"""Test whether directories accept writes.

As a program, this prints the error for the directories in its arguments. It uses only the standard
library, so that it starts quickly.
"""

import errno
import os
import sys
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


if __name__ == "__main__":
    sys.stdout.buffer.write(os.fsencode(write_error(sys.argv[1:])))

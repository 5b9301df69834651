"""A file system that never responds, like that of a lost NFS server."""

import contextlib
import os
from collections.abc import Iterator
from pathlib import Path

import pytest

from swarmd.system.libc import LIBC

_DETACH = 2


@contextlib.contextmanager
def hung(directory: Path) -> Iterator[None]:
    """Cover a directory with a FUSE mount that has no server. Waiting calls fail afterwards."""
    if os.getuid() or not os.access("/dev/fuse", os.W_OK):
        pytest.skip("this test requires root and /dev/fuse")
    with Path("/dev/fuse").open("r+b", buffering=0) as device:
        options = f"fd={device.fileno()},rootmode=40000,user_id=0,group_id=0,allow_other"
        assert 0 == LIBC.mount(b"hung", bytes(directory), b"fuse", 0, options.encode())
        try:
            yield
        finally:
            assert 0 == LIBC.umount2(bytes(directory), _DETACH)

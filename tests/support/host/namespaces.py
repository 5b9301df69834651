"""Move the calling thread, and processes that it starts later, into a network namespace."""

import contextlib
import ctypes
from collections.abc import Iterator
from pathlib import Path
from typing import Final

from swarmd.system.libc import LIBC

CLONE_NEWNET: Final = 0x40000000


def enter_network_namespace(path: str) -> None:
    with Path(path).open("rb") as namespace:
        if LIBC.setns(namespace.fileno(), CLONE_NEWNET):
            raise OSError(ctypes.get_errno(), f"cannot enter {path}")


@contextlib.contextmanager
def in_network_namespace(name: str) -> Iterator[None]:
    """Move the calling thread to a named network namespace until the block exits."""
    with Path("/proc/thread-self/ns/net").open("rb") as original:
        enter_network_namespace(f"/run/netns/{name}")
        try:
            yield
        finally:
            enter_network_namespace(f"/proc/self/fd/{original.fileno()}")

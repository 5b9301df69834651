"""Move the calling thread, and processes that it starts later, into a network namespace."""

import ctypes
from pathlib import Path
from typing import Final

from swarmd.system.libc import LIBC

CLONE_NEWNET: Final = 0x40000000


def enter_network_namespace(path: str) -> None:
    with Path(path).open("rb") as namespace:
        if LIBC.setns(namespace.fileno(), CLONE_NEWNET):
            raise OSError(ctypes.get_errno(), f"cannot enter {path}")

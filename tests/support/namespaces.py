"""Into a network namespace: only the calling thread goes, and what it starts from then on."""

import ctypes
from pathlib import Path
from typing import Final

_NEW_NETWORK: Final = 0x40000000  # CLONE_NEWNET


def enter_network_namespace(path: str) -> None:
    with Path(path).open("rb") as there:
        if ctypes.CDLL(None, use_errno=True).setns(there.fileno(), _NEW_NETWORK):
            raise OSError(ctypes.get_errno(), f"cannot enter {path}")

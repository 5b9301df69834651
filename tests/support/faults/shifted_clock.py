"""Shift the wall clock of one node's processes.

    clock = ShiftedClock(directory)
    node.environment |= clock.environment
    clock.shift(3600)                      # the node is now one hour ahead

A preloaded library overrides the C library's wall clock functions. It does not affect monotonic
clocks, or etcd, which bypasses the C library. libfaketime is not used because it breaks Python's
time.sleep.
"""

import contextlib
import shutil
import subprocess
from pathlib import Path

import grpc

from swarmd.api.protos.control_pb2_grpc import ControlStub
from tests.support.nodes.cluster import RealNode

_SOURCE = Path(__file__).with_name("shifted_clock.c")


def skip_reason() -> str:
    """Return why the library cannot be built on this host, or an empty string if it can."""
    return "" if shutil.which("cc") else "not installed: gcc"


class ShiftedNode(RealNode):
    """A node that the test calls without TLS, because the two have different clocks."""

    @contextlib.contextmanager
    def control(self):
        with grpc.insecure_channel(f"unix:{self.socket}") as channel:
            yield ControlStub(channel)


class ShiftedClock:
    """An adjustable clock with an initial offset of zero."""

    def __init__(self, directory: Path) -> None:
        library = directory / "shifted_clock.so"
        if not library.exists():
            command = ["cc", "-O1", "-shared", "-fPIC", "-o", library, _SOURCE, "-ldl"]
            subprocess.run(command, check=True, timeout=60)
        number = len(list(directory.glob("shift*.now")))
        self._file = directory / f"shift{number}.now"
        self._file.write_bytes(bytes(8))
        self.environment = {"LD_PRELOAD": str(library), "CLOCK_SHIFT_FILE": str(self._file)}

    def shift(self, seconds: int) -> None:
        """Set the offset from the real time."""
        with self._file.open("r+b") as file:
            file.write(seconds.to_bytes(8, "little", signed=True))

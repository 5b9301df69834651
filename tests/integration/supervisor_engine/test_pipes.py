"""The pipes of programs that write a lot of output."""

import sys

from tests.support.host_engine import HostEngine

WRITER = """
import fcntl, os
os.write(1, (b"x" * 999 + b"\\n") * 1000)
os.write(1, b"%d" % fcntl.fcntl(1, fcntl.F_GETPIPE_SZ))
os._exit(0)
"""


async def test_busy_pipe_grows_and_loses_nothing(engine: HostEngine) -> None:
    *lines, size = (await engine.run_task(sys.executable, "-Sc", WRITER)).split()
    assert (["x" * 999] * 1000, 1 << 20) == (lines, int(size))

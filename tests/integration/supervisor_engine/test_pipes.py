"""The pipes of programs that write a lot of output."""

import sys
from pathlib import Path

from swarmd import api
from tests.support.servers.host_engine import HostEngine

WRITER = """
import fcntl, os
os.write(1, (b"x" * 999 + b"\\n") * 1000)
os.write(1, b"%d" % fcntl.fcntl(1, fcntl.F_GETPIPE_SZ))
os._exit(0)
"""


async def test_busy_pipe_grows_and_loses_nothing(engine: HostEngine) -> None:
    *lines, size = (await engine.run_task(sys.executable, "-Sc", WRITER)).split()
    assert (["x" * 999] * 1000, 1 << 20) == (lines, int(size))


async def test_busy_output_is_rotated_at_its_limit_and_stays_in_order(engine: HostEngine) -> None:
    driver = api.Driver(name="json-file", options={"max-size": "3m", "max-file": "3"})
    await (await engine.start_task("seq", "2000000", spec={"log_driver": driver})).wait()
    (newest,) = engine.state_dir.tasks.glob("*/stdout.log")
    files = [Path(f"{newest}{suffix}").read_bytes() for suffix in (".2", ".1", "")]
    assert all(2_900_000 < len(data) <= 3 << 20 for data in files[:2])
    assert b"".join(b"%d\n" % n for n in range(900_000, 2_000_001)).endswith(b"".join(files))

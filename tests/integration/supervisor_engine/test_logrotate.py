"""The file driver and the node's own logs, rotated by the real logrotate."""

import gzip
import os
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from swarmd import api
from tests.support.servers.host_engine import HostEngine, eventually
from workers.agent.executors.supervisor.plugin.log_file import LogFile
from workers.agent.executors.supervisor.rotating_log import RotatingLog

LOGROTATE = shutil.which("logrotate") or shutil.which("logrotate", path="/usr/sbin")
pytestmark = [
    pytest.mark.skipif(not LOGROTATE, reason="not installed: logrotate"),
    pytest.mark.timeout(120),
]
ROTATIONS = 20
COUNTER = """
import os, sys, time
count = 0
while not os.path.exists(sys.argv[1]):
    os.write(1, b"%d\\n" % count)
    count += 1
    time.sleep(0.0002)
os.write(1, b"total %d\\n" % count)
"""


def rotate(log: Path, directives: str) -> None:
    config = log.with_name("logrotate.conf")
    config.write_text("\n".join([f"{log} {{", "rotate 100", *directives.split(), "}\n"]))
    config.chmod(0o644)
    command = [LOGROTATE, "--force", f"--state={config}.state", config]
    subprocess.run(command, check=True)


def read_all(log: Path) -> list[str]:
    """Return the lines of a log and its numbered backups, oldest first."""
    backups = sorted(
        log.parent.glob(f"{log.name}.[0-9]*"),
        key=lambda path: -int(path.name.removesuffix(".gz").rpartition(".")[2]),
    )
    return (
        b"".join(
            gzip.decompress(path.read_bytes()) if path.suffix == ".gz" else path.read_bytes()
            for path in filter(Path.exists, [*backups, log])
        )
        .decode()
        .splitlines()
    )


def has_output(log: Path) -> bool:
    return log.exists() and log.stat().st_size > 0


async def start_task(engine: HostEngine, log: Path, *command: str):
    driver = api.Driver(name="file", options={"path": str(log), "max-size": "-1"})
    return await engine.start_task(*command, spec={"log_driver": driver})


async def count_through_rotations(engine: HostEngine, directory: Path, directives: str):
    """Return the numbers that a task printed, and those in its log files."""
    log, stop = directory / "web.log", directory / "stop"
    controller = await start_task(engine, log, sys.executable, "-c", COUNTER, str(stop))
    for _ in range(ROTATIONS):
        assert await eventually(lambda: has_output(log))
        rotate(log, directives)
    stop.touch()
    await controller.wait()
    assert await eventually(lambda: any(line.startswith("total") for line in read_all(log)))
    *lines, total = read_all(log)
    return list(range(int(total.split()[1]))), list(map(int, lines))


@pytest.mark.parametrize("directives", ["create compress", "nocreate compress"])
async def test_compression_loses_no_lines(engine: HostEngine, tmp_path: Path, directives: str):
    printed, logged = await count_through_rotations(engine, tmp_path, directives)
    assert printed == list(dict.fromkeys(logged))


@pytest.mark.parametrize("directives", ["create compress delaycompress", "nocreate"])
async def test_each_line_is_logged_once(engine: HostEngine, tmp_path: Path, directives: str):
    printed, logged = await count_through_rotations(engine, tmp_path, directives)
    assert printed == logged


@pytest.mark.parametrize("directives", ["create compress", "nocreate compress", "copytruncate"])
async def test_quiet_task_continues_in_the_new_file(
    engine: HostEngine, tmp_path: Path, directives: str
):
    log, fifo = tmp_path / "web.log", tmp_path / "input"
    os.mkfifo(fifo)
    with fifo.open("r+b", buffering=0) as source:
        await start_task(engine, log, "cat", str(fifo))
        for line in (b"one\n", b"two\n", b"three\n"):
            source.write(line)
            assert await eventually(lambda line=line: has_output(log) and line in log.read_bytes())
            rotate(log, directives)
    assert ["one", "two", "three"] == list(dict.fromkeys(read_all(log)))


@pytest.mark.parametrize("directives", ["create compress", "nocreate compress"])
async def test_supervisord_log_continues_in_the_new_file(engine: HostEngine, directives: str):
    log = engine.state_dir.supervisor / "supervisord.log"
    assert await eventually(lambda: has_output(log))
    rotate(log, directives)
    await engine.run_task("true")
    assert await eventually(lambda: has_output(log) and "spawned" in log.read_text())


@pytest.mark.parametrize("writer", ["driver", "node"])
@pytest.mark.parametrize(
    "directives", ["create compress", "nocreate compress", "create compress delaycompress"]
)
def test_rotation_between_the_check_and_the_write(
    tmp_path: Path, monkeypatch, writer: str, directives: str
):
    log, original = tmp_path / "web.log", os.write
    if writer == "driver":
        file, arguments = LogFile(str(log), None, pytest.fail), (0, 0)
    else:
        file, arguments = RotatingLog(str(log), 0, 0, pytest.fail), (0.0,)

    def rotate_and_write(descriptor: int, data: bytes) -> int:
        monkeypatch.setattr(os, "write", original)
        rotate(log, directives)
        return original(descriptor, data)

    file.write(b"one\n", *arguments)
    monkeypatch.setattr(os, "write", rotate_and_write)
    file.write(b"two\n", *arguments)
    file.write(b"three\n", *arguments)
    file.close()
    assert ["one", "two", "three"] == read_all(log)

"""Warnings and errors about the node's file systems."""

import asyncio
import contextlib
import subprocess
from collections.abc import AsyncIterator, Awaitable, Callable
from pathlib import Path

import pytest

from swarmd.rules.scheduling.node_problems import ProblemKind
from swarmd.state.state_dir import StateDir
from swarmd.system.files.disk_space import DiskSpace, Room
from tests.fakes.clock import FakeClock
from tests.support.faults.disks import fill, tmpfs_mounts
from workers.agent.common.problems import Problems
from workers.agent.reports.disk_monitor import CHECK_SECONDS, DiskMonitor

KIB, GIB = 1 << 10, 1 << 30


@contextlib.asynccontextmanager
async def monitor(root: Path) -> AsyncIterator[Callable[[], Awaitable[dict[ProblemKind, str]]]]:
    """Yield a function that returns the problems after the next check."""
    clock, problems = FakeClock(), Problems()

    async def check() -> dict[ProblemKind, str]:
        await clock.wait_sleepers()
        clock.advance(seconds=CHECK_SECONDS)
        await clock.wait_sleepers()
        return problems.current

    running = asyncio.create_task(DiskMonitor(StateDir(root), problems, clock).run(lambda *_: None))
    try:
        yield check
    finally:
        running.cancel()


@pytest.mark.parametrize(
    ("free", "total", "expected"),
    [
        (200 * GIB, 4000 * GIB, False),
        (9 * GIB, 4000 * GIB, True),
        (3 * GIB, 20 * GIB, False),
        (0, 0, False),
    ],
)
def test_threshold_depends_on_the_size(free, total, expected):
    space = DiskSpace(0, Room(free), Room(total))
    assert expected == bool(space.lacks(space.threshold()))


async def test_warning_precedes_the_error_and_clears_with_a_margin():
    with tmpfs_mounts() as mount:
        disk = mount("size=16m")
        low = {ProblemKind.DISK_SPACE: f"the file system of {disk} is low on space"}
        full = low | {ProblemKind.STORAGE: f"cannot write to {disk}: No space left on device"}
        async with monitor(disk) as check:
            for free, expected in ((1800, {}), (1500, low), (0, full), (1800, low), (2200, {})):
                (disk / "ballast").unlink(missing_ok=True)
                fill(disk, keep_free=free * KIB)
                assert expected == await check(), free


async def test_inodes_and_read_only_disk():
    with tmpfs_mounts() as mount:
        disk = mount("size=16m,nr_inodes=100")
        for number in range(95):
            (disk / str(number)).touch()
        subprocess.run(["mount", "-o", "remount,ro", disk], check=True)  # noqa: ASYNC221
        async with monitor(disk) as check:
            assert {
                ProblemKind.STORAGE: f"cannot write to {disk}: Read-only file system",
                ProblemKind.DISK_SPACE: f"the file system of {disk} is low on inodes",
            } == await check()


async def test_full_apps_directory_is_only_a_warning():
    with tmpfs_mounts() as mount:
        root, apps = mount("size=16m") / "state", mount("size=16m")
        root.mkdir()
        Path(f"{root}-apps").symlink_to(apps)
        fill(apps)
        async with monitor(root) as check:
            message = f"the file system of {root}-apps is low on space"
            assert {ProblemKind.DISK_SPACE: message} == await check()


async def test_runtime_directory_without_inodes_degrades_the_node(monkeypatch):
    with tmpfs_mounts() as mount:
        root, run = mount("size=16m"), mount("size=16m,nr_inodes=100")
        monkeypatch.setattr("swarmd.state.state_dir.lasting_parents", lambda: [run])
        runtime = StateDir(root).make_volatile().root
        for number in range(DiskSpace.of(run).free.inodes):
            (run / str(number)).touch()
        async with monitor(root) as check:
            assert {
                ProblemKind.STORAGE: f"cannot write to {runtime}: No space left on device",
                ProblemKind.DISK_SPACE: f"the file system of {runtime} is low on inodes",
            } == await check()

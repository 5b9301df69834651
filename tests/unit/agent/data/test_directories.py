"""The names, markers and checksums of data directories."""

import asyncio
import os
import shutil
import threading
from random import Random
from types import SimpleNamespace

import psutil
import pytest

from swarmd.api.protos.data_pb2 import DataCall
from swarmd.common.concurrency import background
from swarmd.errors import InvalidArgumentError, UnavailableError
from swarmd.state.artifact_dirs import ArtifactDirs
from swarmd.state.state_dir import StateDir
from tests.fakes.clock import FakeClock
from workers.agent.calls.data import DataHandler
from workers.agent.data import checksum
from workers.agent.data.directories import Directory
from workers.agent.data.reporter import DataReporter


@pytest.fixture
def dirs(tmp_path):
    (tmp_path / "state").mkdir()
    return ArtifactDirs(StateDir(tmp_path / "state"))


@pytest.mark.parametrize("name", ["db", "../db.1", "db/x.1", "db.1.stale", ".1", "db.01", "db.1\n"])
def test_name_cannot_reach_another_path(dirs, name):
    with pytest.raises(InvalidArgumentError, match=r"SERVICE\.SLOT"):
        Directory(dirs, name)


def test_only_a_partial_copy_is_discarded(dirs):
    directory = Directory(dirs, "db.1")
    directory.create()
    (directory.path / "lost+found").mkdir()
    assert not directory.has_data()
    (directory.path / "rows").touch()
    directory.mark(directory.stale)

    directory.discard_partial()
    assert directory.has_data()
    assert "is stale" in directory.obstacle().text

    directory.mark(directory.partial)
    assert not directory.has_data()
    directory.discard_partial()
    assert not directory.path.parent.exists()


async def test_report_is_repeated_after_a_lost_response(dirs):
    directory, reports = Directory(dirs, "db.1"), asyncio.Queue()
    directory.create()
    (directory.path / "rows").touch()

    async def receive(request, **_):
        reports.put_nowait(request.directories["db.1"])
        if request.directories["db.1"]:
            raise UnavailableError("the response was lost")

    reporter = DataReporter(dirs, FakeClock())
    async with background(reporter.follow(SimpleNamespace(unary_unary=lambda *_, **__: receive))):
        await reports.get()
        directory.mark(directory.stale)
        with pytest.raises(UnavailableError):
            await reporter.report()
        directory.unmark(directory.stale)
        await reporter.report()

    assert [reports.get_nowait(), reports.get_nowait()] == [True, False]


async def test_cancelled_deletion_ends_before_the_directory_is_used_again(dirs, monkeypatch):
    began, proceed, remove = threading.Event(), threading.Event(), Directory.remove
    handler = DataHandler(SimpleNamespace(task_statuses=list), DataReporter(dirs, FakeClock()), "a")
    monkeypatch.setattr(
        Directory, "remove", lambda self: (began.set(), proceed.wait(), remove(self))
    )

    def call(action):
        return handler(DataCall(action=action, replica="db.1").SerializeToString(), None)

    async with background(call(DataCall.REMOVE)):
        await asyncio.to_thread(began.wait)
    creation = asyncio.create_task(call(DataCall.CREATE))
    early, _ = await asyncio.wait([creation], timeout=0.1)
    proceed.set()
    await creation

    assert not early
    assert Directory(dirs, "db.1").path.exists()


def checksum_of(path):
    descriptor = os.open(path, os.O_DIRECTORY)
    try:
        return checksum.of_directory(descriptor)
    finally:
        os.close(descriptor)


@pytest.mark.parametrize(
    "damage",
    [
        lambda file: file.write_text("rowz"),
        lambda file: file.chmod(0o777),
        lambda file: file.unlink(),
        lambda file: file.rename(file.parent.parent / file.name),
        lambda file: file.with_name("empty").mkdir(),
    ],
    ids=["content", "mode", "missing", "moved", "extra"],
)
def test_checksum_detects_a_difference(tmp_path, damage):
    (tmp_path / "source/base").mkdir(parents=True)
    (tmp_path / "source/base/table").write_text("rows")
    (tmp_path / "source/loop").symlink_to(".")
    copy = shutil.copytree(tmp_path / "source", tmp_path / "copy", symlinks=True)
    assert checksum_of(copy) == checksum_of(tmp_path / "source")

    damage(copy / "base/table")

    assert checksum_of(copy) != checksum_of(tmp_path / "source")


@pytest.mark.parametrize("seed", range(5))
def test_holes_count_as_zeros(tmp_path, seed):
    rng, path = Random(seed), tmp_path / "file"
    with path.open("wb") as file:
        for _ in range(seed):
            file.seek(rng.randrange(4 << 20))
            file.write(rng.randbytes(rng.randrange(300_000)))
        file.truncate(rng.randrange(3 << 20, 6 << 20))
    sparse = checksum_of(tmp_path)

    path.write_bytes(path.read_bytes())

    assert checksum_of(tmp_path) == sparse


def test_holes_are_not_read(tmp_path):
    (tmp_path / "file").write_text("rows")
    os.truncate(tmp_path / "file", 1 << 30)
    before = psutil.Process().io_counters().read_chars

    checksum_of(tmp_path)

    assert psutil.Process().io_counters().read_chars - before < 16 << 20

"""Mirrored files stay current while their disk fails, and reach it when it recovers."""

import threading
from collections.abc import Iterator
from pathlib import Path

import pytest

from swarmd.state import mirror, mirror_writer
from swarmd.state.mirror_writer import MirroredFile
from swarmd.state.state_dir import StateDir, replace_file
from tests.support.faults.disks import fill, tmpfs_mounts
from tests.support.nodes.cluster import wait


@pytest.fixture
def path() -> Iterator[Path]:
    with tmpfs_mounts() as mount:
        state_dir = StateDir(mount("size=1m"))
        state_dir.make()
        state_dir.make_volatile()
        MirroredFile(state_dir.discovery).write(b"old")
        yield state_dir.discovery
        state_dir.remove_volatile()


def wait_saved(path: Path, data: bytes) -> None:
    wait(lambda: not mirror.mirror_path(path).exists(), "the mirror to be removed")
    assert data == path.read_bytes()


def test_content_is_readable_on_a_full_disk_and_saved_later(path):
    assert not mirror.mirror_path(path).exists()
    ballast, file = fill(path.parent), MirroredFile(path)
    for data in (b"new", b"newer"):
        file.write(data)
        assert (data, b"old") == (mirror.read(path), path.read_bytes())
    ballast.unlink()
    wait_saved(path, b"newer")


@pytest.mark.parametrize("waits", [True, False])
def test_stalled_write_does_not_block_later_ones(path, monkeypatch, waits):
    resumed = threading.Event()

    def save(target: Path, data: bytes) -> None:
        if target == path:
            resumed.wait()
        replace_file(target, data)

    monkeypatch.setattr(mirror_writer, "replace_file", save)
    monkeypatch.setattr(mirror_writer, "_STALL_SECONDS", 0.01 if waits else None)
    file = MirroredFile(path, waits=waits)
    file.write(b"new")
    file.write(b"newer")
    assert b"newer" == mirror.read(path)
    resumed.set()
    wait_saved(path, b"newer")


def test_next_writer_saves_the_mirror_of_a_crashed_one(path):
    mirror.mirror_path(path).write_bytes(b"new")
    assert b"new" == MirroredFile(path).load()
    wait_saved(path, b"new")


def test_earlier_writer_does_not_overwrite_a_later_one(path):
    ballast = fill(path.parent)
    threads = set(threading.enumerate())
    MirroredFile(path).write(b"first")
    MirroredFile(path).write(b"second")
    ballast.unlink()
    for thread in set(threading.enumerate()) - threads:
        thread.join()
    wait_saved(path, b"second")

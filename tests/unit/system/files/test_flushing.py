"""A disk that fails or stalls does not undo or block a change that it has accepted."""

import errno
import os
import threading

from swarmd.state.state_dir import make_directory, remove_file
from swarmd.system.files.flushing import flush


def test_failed_sync_refuses_no_change(tmp_path, monkeypatch):
    failures = []

    def fail(descriptor):
        failures.append(descriptor)
        raise OSError(errno.EIO, os.strerror(errno.EIO))

    (file := tmp_path / "file").touch()
    monkeypatch.setattr(os, "fsync", fail)
    make_directory(tmp_path / "directory")
    remove_file(file)
    assert (len(failures), list(tmp_path.iterdir())) == (2, [tmp_path / "directory"])


def test_stalled_sync_continues_in_the_background(tmp_path, monkeypatch):
    resumed, finished = threading.Event(), threading.Event()
    monkeypatch.setattr(os, "fsync", lambda _: resumed.wait() and finished.set())
    flush(tmp_path, seconds=0.01)
    assert not finished.is_set()
    resumed.set()
    assert finished.wait(60)


def test_pipes_and_missing_files_are_skipped(tmp_path, monkeypatch):
    synced = []
    os.mkfifo(tmp_path / "pipe")
    monkeypatch.setattr(os, "fsync", lambda descriptor: synced.append(os.fstat(descriptor).st_ino))
    flush(tmp_path / "pipe", tmp_path / "missing", tmp_path)
    assert synced == [tmp_path.stat().st_ino]

"""Runtime directories exist while at least one task uses them."""

import errno
import os
import stat
import subprocess
from types import SimpleNamespace

import pytest

from workers.agent.executors.supervisor.plugin.runtime_directories import (
    Deletions,
    RuntimeDirectories,
)
from workers.agent.executors.supervisor.plugin.work_queue import WorkQueue


@pytest.fixture
def warnings():
    return []


@pytest.fixture
def deletions(warnings):
    """A queue that runs nothing until `finish` is called."""
    return Deletions(WorkQueue("deletions", pytest.fail), warnings.append, of_task=True)


@pytest.fixture
def directories(deletions):
    return RuntimeDirectories(deletions)


def finish(deletions):
    deletions.queue.open()
    deletions.queue.close(None)


def task(task_id, *paths, mode=0o755, uid=None):
    return SimpleNamespace(
        id=task_id,
        runtime_directories=list(map(str, paths)),
        runtime_directory_mode=mode,
        uid=uid or os.getuid(),
        gid=os.getgid(),
    )


def mode_of(path):
    return stat.S_IMODE(path.stat().st_mode)


def test_directory_gets_its_mode_and_only_new_parents_are_changed(directories, tmp_path):
    tmp_path.chmod(0o710)
    umask = os.umask(0o077)
    try:
        directories.acquire(task("one", path := tmp_path / "app" / "sockets", mode=0o750))
    finally:
        os.umask(umask)
    assert [0o750, 0o755, 0o710] == list(map(mode_of, (path, path.parent, tmp_path)))


def test_shared_directory_is_removed_with_its_last_task(directories, deletions, tmp_path):
    for task_id in ("old", "new"):
        directories.acquire(task(task_id, path := tmp_path / "app"))
    (path / "pid").touch()
    directories.release("old")
    assert (path / "pid").exists()
    directories.release("new")
    assert not path.exists()
    finish(deletions)
    assert [] == list(tmp_path.iterdir())


def test_parent_of_a_directory_in_use_is_kept(directories, tmp_path):
    directories.acquire(task("outer", outer := tmp_path / "app"))
    directories.acquire(task("inner", inner := outer / "worker"))
    directories.release("outer")
    assert inner.exists()
    directories.release("inner")
    assert not outer.exists()


def test_directory_that_existed_before_is_kept(directories, tmp_path):
    (existing := tmp_path / "existing").mkdir()
    directories.acquire(task("one", existing, created := tmp_path / "created"))
    directories.release("one")
    assert (True, False) == (existing.exists(), created.exists())


def test_release_of_an_unknown_task_removes_nothing(directories, tmp_path):
    directories.acquire(task("one", path := tmp_path / "app"))
    directories.release("unknown")
    assert path.exists()


def test_pending_deletion_does_not_affect_the_next_task(directories, deletions, tmp_path):
    directories.acquire(task("old", path := tmp_path / "app"))
    (path / "stale").touch()
    directories.release("old")
    directories.acquire(task("new", path))
    finish(deletions)
    assert ([path], []) == (list(tmp_path.iterdir()), list(path.iterdir()))


def test_symbolic_link_in_the_path_is_not_followed(directories, tmp_path):
    (target := tmp_path / "target").mkdir()
    (tmp_path / "link").symlink_to(target)
    with pytest.raises(OSError, match=r"runtime directory .*/link/app"):
        directories.acquire(task("one", tmp_path / "link" / "app"))
    assert [] == list(target.iterdir())


def test_discarding_a_missing_directory_is_done_at_once(deletions, tmp_path):
    assert deletions.queue.is_done(deletions.discard(tmp_path / "missing" / "app"))
    assert [] == list(tmp_path.iterdir())


def test_deletion_does_not_recreate_a_removed_parent(deletions, tmp_path):
    (path := tmp_path / "parent" / "app").mkdir(parents=True)
    ticket = deletions.discard(path)
    assert not deletions.queue.is_done(ticket)
    path.parent.rename(tmp_path / "moved")
    finish(deletions)
    assert not path.parent.exists()


def test_deletion_is_repeated_after_a_pid_shortage(deletions, warnings, tmp_path, monkeypatch):
    def fail_once(*args, **kwargs):
        monkeypatch.undo()
        raise OSError(errno.EAGAIN, "no PIDs")

    monkeypatch.setattr(subprocess, "run", fail_once)
    for name in ("first", "second"):
        (tmp_path / name / "inner").mkdir(parents=True)
        deletions.discard(tmp_path / name)
    finish(deletions)
    (warning,) = warnings
    assert f"cannot delete {tmp_path}/first" in warning
    assert [] == list(tmp_path.iterdir())


@pytest.mark.skipif(os.geteuid() != 0, reason="requires root")
def test_owner_of_a_parent_cannot_obtain_another_users_directory(directories, tmp_path):
    app = tmp_path / "app"
    directories.acquire(task("old", app, app / "own", uid=1))
    (app / "own/pid").touch()
    directories.acquire(task("updated", app, app / "own", uid=2))
    directories.acquire(task("other", app / "other", uid=3))
    (app / "other/key").touch()
    (app / "own").rename(app / "aside")
    (app / "other").rename(app / "own")
    with pytest.raises(OSError, match="app/own: it has files of user 3"):
        directories.acquire(task("restarted", app, app / "own", uid=2))
    assert 3 == (app / "own").stat().st_uid

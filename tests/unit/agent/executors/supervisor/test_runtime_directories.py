"""Runtime directories exist while at least one task uses them."""

import os
import stat
from types import SimpleNamespace

import pytest

from workers.agent.executors.supervisor.plugin.runtime_directories import (
    RuntimeDirectories,
    discard_tree,
)
from workers.agent.executors.supervisor.plugin.work_queue import WorkQueue


@pytest.fixture
def deletions():
    """A queue that runs nothing until `finish` is called."""
    return WorkQueue("deletions", pytest.fail)


@pytest.fixture
def directories(deletions):
    return RuntimeDirectories(deletions)


def finish(deletions):
    deletions.open()
    deletions.close(None)


def task(task_id, *paths, mode=0o755):
    return SimpleNamespace(
        id=task_id,
        runtime_directories=list(map(str, paths)),
        runtime_directory_mode=mode,
        uid=os.getuid(),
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
    assert deletions.is_done(discard_tree(tmp_path / "missing" / "app", deletions))
    assert [] == list(tmp_path.iterdir())


def test_deletion_does_not_recreate_a_removed_parent(deletions, tmp_path):
    (path := tmp_path / "parent" / "app").mkdir(parents=True)
    ticket = discard_tree(path, deletions)
    assert not deletions.is_done(ticket)
    path.parent.rename(tmp_path / "moved")
    finish(deletions)
    assert not path.parent.exists()

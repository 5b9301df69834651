"""Tests for deleting trees that another user controls."""

import os
import signal
import subprocess
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import psutil
import pytest

from swarmd.system import trees
from swarmd.system.trees import remove_tree
from tests.support.faults.descriptors import limit_descriptors

USER = 65534
as_root = pytest.mark.skipif(os.geteuid() != 0, reason="requires root")


def make_chain(top: Path, depth: int) -> None:
    top.mkdir()
    directory = os.open(top, os.O_RDONLY)
    for _ in range(depth):
        os.mkdir("d", dir_fd=directory)
        os.close(os.open("file", os.O_CREAT, dir_fd=directory))
        parent, directory = directory, os.open("d", os.O_RDONLY, dir_fd=directory)
        os.close(parent)
    os.close(directory)


def test_deep_tree_is_deleted_with_few_descriptors(tmp_path: Path):
    make_chain(tmp_path / "top", 3000)
    highest = max(int(path.name) for path in Path("/proc/self/fd").iterdir())
    with limit_descriptors(highest + 8):
        remove_tree(tmp_path / "top")
    assert [] == list(tmp_path.iterdir())


def test_links_are_deleted_but_not_followed(tmp_path: Path):
    (tmp_path / "kept").mkdir()
    (tmp_path / "kept/file").touch()
    (tmp_path / "top").mkdir()
    for link in ("top/link", "link"):
        (tmp_path / link).symlink_to(tmp_path / "kept")
    for name in ("top", "link", "missing", "missing/child"):
        remove_tree(tmp_path / name)
    assert [tmp_path / "kept", tmp_path / "kept/file"] == sorted(tmp_path.rglob("*"))


@pytest.mark.parametrize("mode", [0, 0o500])
def test_unwritable_directories_are_deleted(tmp_path: Path, mode: int):
    make_chain(tmp_path / "top", 2)
    for directory in ("top/d", "top"):
        (tmp_path / directory).chmod(mode)
    remove_tree(tmp_path / "top")
    assert [] == list(tmp_path.iterdir())


def test_moving_a_directory_does_not_redirect_the_deletion(tmp_path: Path, monkeypatch):
    for name in ("top/a/inner", "top/b/inner", "kept/a", "kept/b"):
        (tmp_path / name).mkdir(parents=True)
    enter = trees._enter

    def move_then_enter(parent: int, name: str, list_names):
        if name == "inner":
            Path(f"/proc/self/fd/{parent}").readlink().rename(tmp_path / "kept/moved")
        return enter(parent, name, list_names)

    monkeypatch.setattr(trees, "_enter", move_then_enter)
    remove_tree(tmp_path / "top")
    assert {"a", "b", "moved"} == {path.name for path in (tmp_path / "kept").iterdir()}


def give_to_user(top: Path) -> None:
    subprocess.run(["chown", "-R", f"{USER}:{USER}", top], check=True)


@as_root
def test_child_has_the_owners_permissions_but_is_out_of_its_reach(tmp_path: Path):
    (tmp_path / "top").mkdir()
    for number in range(100):
        make_chain(tmp_path / f"top/{number}", 100)
    give_to_user(tmp_path / "top")
    with ThreadPoolExecutor() as pool:
        removal, children = pool.submit(remove_tree, tmp_path), []
        while not children and not removal.done():
            children = [c for c in psutil.Process().children() if c.uids().effective == USER]
        (child,) = children
        child.suspend()
        try:
            assert "CapEff:\t0000000000000000" in Path(f"/proc/{child.pid}/status").read_text()
            for command in (f"kill -0 {child.pid}", f"cat /proc/{child.pid}/environ"):
                assert subprocess.call(["sh", "-c", command], user=USER, group=USER)
        finally:
            child.resume()
        assert removal.result()


@as_root
def test_files_that_the_owner_cannot_delete_are_deleted_too(tmp_path: Path):
    make_chain(tmp_path / "top", 3)
    give_to_user(tmp_path / "top")
    os.chown(tmp_path / "top/d", 0, 0)
    os.chown(tmp_path / "top/d/d", 1, 1)
    (tmp_path / "kept/inner").mkdir(parents=True)
    (tmp_path / "top/d/link").symlink_to(tmp_path / "kept")
    assert remove_tree(tmp_path / "top")
    assert ["inner", "kept"] == sorted(path.name for path in tmp_path.rglob("*"))


@as_root
def test_bind_mount_of_the_same_file_system_is_not_entered(tmp_path: Path):
    make_chain(tmp_path / "kept", 1)
    make_chain(tmp_path / "top", 1)
    give_to_user(tmp_path / "top")
    if subprocess.call(["mount", "--bind", tmp_path / "kept", tmp_path / "top/d"]):
        pytest.skip("cannot mount")
    try:
        assert not remove_tree(tmp_path / "top")
    finally:
        subprocess.run(["umount", tmp_path / "top/d"], check=True)
    assert [True, False] == [(tmp_path / name / "file").exists() for name in ("kept", "top")]


def test_time_limit_applies_even_if_the_caller_blocks_signals(tmp_path: Path, monkeypatch):
    make_chain(tmp_path / "top", 200)
    blocked = (signal.SIG_BLOCK, [signal.SIGALRM])
    with ThreadPoolExecutor(initializer=signal.pthread_sigmask, initargs=blocked) as pool:
        monkeypatch.setattr(trees, "_TIME_LIMIT_SECONDS", 0.00001)
        assert not pool.submit(remove_tree, tmp_path / "top", of_task=True).result()
    monkeypatch.undo()
    assert remove_tree(tmp_path / "top", of_task=True)

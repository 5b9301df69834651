"""Tests for deleting trees that another user controls."""

import os
from pathlib import Path

import pytest

from swarmd.system import trees
from swarmd.system.trees import remove_tree
from tests.support.descriptors import limit_descriptors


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

    def move_then_enter(parent: int, name: str, device: int | None):
        if name == "inner":
            Path(f"/proc/self/fd/{parent}").readlink().rename(tmp_path / "kept/moved")
        return enter(parent, name, device)

    monkeypatch.setattr(trees, "_enter", move_then_enter)
    remove_tree(tmp_path / "top")
    assert {"a", "b", "moved"} == {path.name for path in (tmp_path / "kept").iterdir()}

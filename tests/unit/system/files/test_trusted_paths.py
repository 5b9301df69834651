"""Tests for the rule that decides which links root follows."""

import os
import struct
from pathlib import Path

import pytest

from swarmd.system.files import trusted_paths
from swarmd.system.files.trusted_paths import UnsafePathError, is_protected, open_parent, resolve

USER = 65534
as_root = pytest.mark.skipif(os.geteuid() != 0, reason="requires root to change owners")


@pytest.fixture
def top(tmp_path: Path) -> Path:
    """Return a directory in which `link` and `inner/link` lead to its sibling `target`."""
    (tmp_path / "target").mkdir()
    (tmp_path / "top/inner").mkdir(parents=True)
    (tmp_path / "top/link").symlink_to("../target")
    (tmp_path / "top/inner/link").symlink_to(tmp_path / "target")
    (tmp_path / "top/self").symlink_to(".")
    return tmp_path / "top"


@pytest.mark.parametrize(
    "path",
    ["/", "/..", "/var/run/a", "/etc/resolv.conf", "link", "link/..", "inner/link/a/b", "self"],
)
def test_links_of_an_administrator_are_resolved(top: Path, path: str) -> None:
    assert os.path.realpath(top / path) == resolve(str(top / path))


@as_root
@pytest.mark.parametrize("path", ["link", "inner/link/a"])
@pytest.mark.parametrize(
    ("uid", "gid", "mode"), [(USER, 0, 0o555), (USER, 0, 0o1777), (0, USER, 0o775), (0, 0, 0o757)]
)
def test_link_that_another_user_can_move_is_refused(top: Path, path, uid, gid, mode) -> None:
    os.chown(top, uid, gid)
    top.chmod(mode)
    with pytest.raises(UnsafePathError, match="link is a symbolic link that another user controls"):
        open_parent(f"{top}/{path}", create=True)
    assert f"{top}/inner/a" == resolve(f"{top}/inner/a")
    assert not is_protected(f"{top}/inner/a")


@as_root
def test_write_access_through_an_acl_counts(top: Path) -> None:
    top.chmod(0o775)
    assert is_protected(f"{top}/link")
    entries = [(1, 7, -1), (2, 7, USER), (4, 5, -1), (16, 7, -1), (32, 5, -1)]
    acl = struct.pack("<I", 2) + b"".join(struct.pack("<HHi", *entry) for entry in entries)
    os.setxattr(top, "system.posix_acl_access", acl)
    assert not is_protected(f"{top}/link")


@as_root
@pytest.mark.parametrize(("gid", "mode"), [(0, 0o1777), (USER, 0o775)], ids=["tmp", "var-log"])
def test_only_roots_links_are_followed_in_shared_system_directories(top, gid, mode, monkeypatch):
    monkeypatch.setattr(trusted_paths, "_SYSTEM_LOGS", str(top))
    os.chown(top, 0, gid)
    top.chmod(mode)
    for path, owned in (("link", "link"), ("inner/link", "inner")):
        assert f"{top.parent}/target" == resolve(f"{top}/{path}")
        os.lchown(top / owned, USER, USER)
        with pytest.raises(UnsafePathError):
            resolve(f"{top}/{path}")


def test_anyone_can_add_a_name_to_a_sticky_directory(top: Path) -> None:
    top.chmod(0o1777)
    os.link(top / "inner/link", top / "second", follow_symlinks=False)
    names = ("second", "missing", "inner/link")
    assert [False, False, True] == [is_protected(f"{top}/{name}") for name in names]


def test_missing_directory_does_not_hide_a_link(top: Path) -> None:
    with pytest.raises(FileNotFoundError):
        resolve(f"{top}/missing/../link")


def test_parents_are_created_regardless_of_the_umask(top: Path) -> None:
    previous = os.umask(0o077)
    try:
        directory, name = open_parent(f"{top}/link/a/b/file", create=True)
    finally:
        os.umask(previous)
    os.close(directory)
    assert "file" == name
    assert [0o40755] * 2 == [path.stat().st_mode for path in (top / "../target").rglob("*")]


def test_existing_path_is_opened_through_trusted_links_only(tmp_path):
    (tmp_path / "file").touch()
    (tmp_path / "link").symlink_to("file")
    (tmp_path / "dangling").symlink_to("missing")
    for path in ("/", f"{tmp_path}/link", f"{tmp_path}/..", f"{tmp_path}/."):
        descriptor = trusted_paths.open_path(path)
        assert os.path.samestat(os.fstat(descriptor), Path(path).stat())
        os.close(descriptor)
        assert (os.path.realpath(path), True) == trusted_paths.look_up(path)
    assert (f"{tmp_path}/missing", False) == trusted_paths.look_up(f"{tmp_path}/dangling")
    with pytest.raises(FileNotFoundError):
        trusted_paths.open_path(f"{tmp_path}/dangling")
    with pytest.raises(NotADirectoryError):
        trusted_paths.open_path(f"{tmp_path}/file/name")
    tmp_path.chmod(0o777)
    with pytest.raises(trusted_paths.UnsafePathError):
        trusted_paths.open_path(f"{tmp_path}/link")

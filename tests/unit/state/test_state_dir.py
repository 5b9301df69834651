"""State directory paths, permissions and atomic writes."""

import os
from pathlib import Path

import pytest

from swarmd.state.artifact_dirs import ArtifactDirs
from swarmd.state.state_dir import (
    MAX_SOCKET_PATH_BYTES,
    StateDir,
    make_socket_directory,
    replace_file,
    supervisord_socket,
)


def test_socket_is_inside_a_short_directory() -> None:
    assert Path("/var/lib/x/supervisord.sock") == supervisord_socket(Path("/var/lib/x"))


def test_long_directory_gets_a_unique_short_socket() -> None:
    first, second = (supervisord_socket(Path("/" + "x" * 100 + end)) for end in "ab")
    assert first != second
    assert len(str(first)) + len(".4194304") <= MAX_SOCKET_PATH_BYTES


def test_socket_directory_must_be_private(tmp_path: Path) -> None:
    long_path = tmp_path / ("x" * 120)
    socket = make_socket_directory(long_path)
    try:
        assert 0o700 == socket.parent.stat().st_mode & 0o777
        socket.parent.chmod(0o755)
        with pytest.raises(PermissionError, match="is not a private directory"):
            make_socket_directory(long_path)
    finally:
        socket.parent.rmdir()


def test_occupied_socket_directory_gets_a_suffix(tmp_path: Path) -> None:
    long_path = tmp_path / ("x" * 120)
    taken = supervisord_socket(long_path).parent
    taken.symlink_to(tmp_path)
    try:
        socket = make_socket_directory(long_path)
        assert taken != socket.parent
        assert socket == supervisord_socket(long_path) == make_socket_directory(long_path)
        assert 0o700 == socket.parent.stat().st_mode & 0o777
        socket.parent.rmdir()
    finally:
        taken.unlink()


def test_every_directory_is_private(tmp_path: Path) -> None:
    state_dir = StateDir(tmp_path / "state")
    state_dir.make()
    directories = [
        state_dir.tasks,
        state_dir.supervisor,
        state_dir.store.parent,
        state_dir.node_key.parent,
    ]
    assert {0o700} == {path.stat().st_mode & 0o777 for path in directories}


def test_replace_file_writes_a_private_file(tmp_path: Path) -> None:
    path = tmp_path / "file"
    replace_file(path, b"one")
    replace_file(path, b"two")
    assert b"two" == path.read_bytes()
    assert 0o600 == path.stat().st_mode & 0o777
    assert [path] == list(tmp_path.iterdir())


def test_failed_replace_leaves_no_temporary_file(tmp_path: Path) -> None:
    path = tmp_path / "directory"
    path.mkdir()
    with pytest.raises(OSError, match="directory"):
        replace_file(path, b"no")
    assert [path] == list(tmp_path.iterdir())


def test_permissions_are_restricted_despite_the_umask(tmp_path: Path) -> None:
    state_dir = StateDir(tmp_path / "srv" / "nodes" / "one")
    before = os.umask(0)
    try:
        state_dir.make()
    finally:
        os.umask(before)
    assert 0o700 == state_dir.root.stat().st_mode & 0o777
    parents = (state_dir.root.parent, state_dir.root.parent.parent)
    assert {0o755} == {path.stat().st_mode & 0o777 for path in parents}


def test_world_writable_state_directory_is_restricted(tmp_path: Path) -> None:
    tmp_path.chmod(0o777)
    StateDir(tmp_path).make()
    assert 0o755 == tmp_path.stat().st_mode & 0o777


def test_replace_file_syncs_the_file_and_then_its_directory(tmp_path: Path, monkeypatch) -> None:
    synced = []
    monkeypatch.setattr(os, "fsync", lambda descriptor: synced.append(os.fstat(descriptor).st_ino))
    replace_file(tmp_path / "file", b"data")
    assert [(tmp_path / "file").stat().st_ino, tmp_path.stat().st_ino] == synced


def test_cluster_state_includes_the_keys_of_domains_and_the_log_archive(tmp_path: Path) -> None:
    """`swarmd leave` deletes these paths."""
    state = StateDir(tmp_path)
    state.retained_logs.mkdir(parents=True)
    state.proxy_sites.touch()
    for path in (state.retained_logs, state.proxy_sites):
        assert any(map(path.is_relative_to, state.cluster_state_paths()))


def test_removal_of_artifacts_keeps_the_data(tmp_path: Path) -> None:
    dirs = ArtifactDirs(StateDir(tmp_path / "state"))
    paths = (dirs.uploads, dirs.archives, dirs.releases, dirs.current, dirs.writable, dirs.data)
    for path in paths:
        (path / "content").mkdir(parents=True)
    dirs.root.chmod(0o711)
    dirs.remove_artifacts()
    assert [path for path in paths if (path / "content").exists()] == [dirs.data]

"""Where the files of a node lie."""

import os
from pathlib import Path

import pytest

from swarmd.state.state_dir import (
    MAX_SOCKET_PATH_BYTES,
    StateDir,
    make_socket_directory,
    replace_file,
    supervisord_socket,
)


def test_a_short_directory_holds_its_socket() -> None:
    assert Path("/var/lib/x/supervisord.sock") == supervisord_socket(Path("/var/lib/x"))


def test_a_long_directory_has_a_short_socket_of_its_own() -> None:
    one, other = (supervisord_socket(Path("/" + "x" * 100 + end)) for end in "ab")
    assert one != other
    assert len(str(one)) + len(".4194304") <= MAX_SOCKET_PATH_BYTES


def test_a_short_sockets_directory_must_be_private(tmp_path: Path) -> None:
    long = tmp_path / ("x" * 120)
    socket = make_socket_directory(long)
    try:
        assert 0o700 == socket.parent.stat().st_mode & 0o777
        socket.parent.chmod(0o755)
        with pytest.raises(PermissionError, match="is not a private directory"):
            make_socket_directory(long)
    finally:
        socket.parent.rmdir()


def test_a_name_that_somebody_has_taken_leaves_the_socket_another(tmp_path: Path) -> None:
    long = tmp_path / ("x" * 120)
    taken = supervisord_socket(long).parent
    taken.symlink_to(tmp_path)
    try:
        socket = make_socket_directory(long)
        assert taken != socket.parent
        assert socket == supervisord_socket(long) == make_socket_directory(long)
        assert 0o700 == socket.parent.stat().st_mode & 0o777
        socket.parent.rmdir()
    finally:
        taken.unlink()


def test_every_directory_is_private(tmp_path: Path) -> None:
    place = StateDir(tmp_path / "state")
    place.make()
    made = [place.tasks, place.supervisor, place.store.parent, place.node_key.parent]
    assert {0o700} == {path.stat().st_mode & 0o777 for path in made}


def test_a_file_is_replaced_whole_and_private(tmp_path: Path) -> None:
    path = tmp_path / "file"
    replace_file(path, b"one")
    replace_file(path, b"two")
    assert b"two" == path.read_bytes()
    assert 0o600 == path.stat().st_mode & 0o777
    assert [path] == list(tmp_path.iterdir())


def test_a_file_that_cannot_be_replaced_stays(tmp_path: Path) -> None:
    path = tmp_path / "directory"
    path.mkdir()
    with pytest.raises(OSError, match="directory"):
        replace_file(path, b"no")
    assert [path] == list(tmp_path.iterdir())


def test_no_umask_lets_others_write_in_the_state_directory(tmp_path: Path) -> None:
    place = StateDir(tmp_path / "srv" / "nodes" / "one")
    before = os.umask(0)
    try:
        place.make()
    finally:
        os.umask(before)
    assert 0o700 == place.root.stat().st_mode & 0o777
    above = (place.root.parent, place.root.parent.parent)
    assert {0o755} == {path.stat().st_mode & 0o777 for path in above}


def test_a_state_directory_that_others_could_write_in_is_closed_to_them(tmp_path: Path) -> None:
    tmp_path.chmod(0o777)
    StateDir(tmp_path).make()
    assert 0o755 == tmp_path.stat().st_mode & 0o777

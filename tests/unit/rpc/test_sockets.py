"""Tests for binding the control socket and the remote port."""

import grp
import os
import socket
import stat
import tempfile
from pathlib import Path

import pytest

from swarmd.errors import CannotBootError
from swarmd.rpc import sockets
from swarmd.rpc.sockets import (
    bind_control,
    bind_remote,
    bind_remote_api,
    remove_control,
    source_host,
    unmap_ipv4,
)


@pytest.fixture
def directory():
    with tempfile.TemporaryDirectory(prefix="swd") as name:  # tmp_path may be too long
        yield Path(name)


@pytest.fixture
def path(directory):
    return directory / "swarmd.sock"


@pytest.fixture(autouse=True)
def _disable_default_group(monkeypatch):
    monkeypatch.setattr(sockets, "_DEFAULT_GROUP", "no-such-group")


def test_control_socket_is_private(path):
    before = os.umask(0)
    try:
        with bind_control(path):
            assert 0o600 == stat.S_IMODE(path.stat().st_mode)
    finally:
        assert 0 == os.umask(before), "bind_control changed the umask"


def test_stale_socket_is_replaced(path):
    bind_control(path).close()
    assert path.exists()
    bind_control(path).close()


def test_live_socket_is_not_replaced(path):
    with bind_control(path), pytest.raises(CannotBootError, match="is in use") as caught:
        bind_control(path)
    assert str(path) in str(caught.value)


def test_socket_with_full_backlog_is_not_replaced(path):
    with socket.socket(socket.AF_UNIX) as busy:
        busy.bind(str(path))
        busy.listen(0)
        with socket.socket(socket.AF_UNIX) as waiting:
            waiting.connect(str(path))
            with pytest.raises(CannotBootError, match="is in use"):
                bind_control(path)


def test_regular_file_is_not_replaced(path):
    path.write_text("precious")
    with pytest.raises(CannotBootError, match="is not a socket"):
        bind_control(path)
    assert "precious" == path.read_text()


def test_path_of_maximum_length_is_accepted(directory):
    path = directory / ("x" * (107 - len(str(directory)) - 1))
    with bind_control(path):
        assert path.exists()


@pytest.mark.parametrize("letter", ["x", "é"])
def test_overlong_path_is_rejected(directory, letter):
    path = directory / (letter * (107 - len(str(directory))))
    with pytest.raises(CannotBootError, match="at most 107"):
        bind_control(path)


def test_missing_directory_is_reported(directory):
    path = directory / "none" / "swarmd.sock"
    with pytest.raises(CannotBootError, match="No such file or directory") as caught:
        bind_control(path)
    assert str(path) in str(caught.value)


def test_remove_deletes_socket_file(path):
    remove_control(path, bind_control(path))
    assert not path.exists()


def test_remove_keeps_socket_of_new_listener(path):
    listener = bind_control(path)
    path.unlink()
    with bind_control(path):
        remove_control(path, listener)
        assert path.exists()


def test_port_in_use_is_reported():
    with bind_remote("127.0.0.1:0") as first:
        address = f"127.0.0.1:{first.getsockname()[1]}"
        with pytest.raises(CannotBootError, match=f"cannot listen on {address}: it is in use"):
            bind_remote(address)


@pytest.mark.parametrize("address", ["", "nonsense", "host:", "127.0.0.1:99999", "256.1.1.1:1"])
def test_invalid_address_is_reported(address):
    with pytest.raises(CannotBootError) as caught:
        bind_remote(address)
    assert address in str(caught.value)


def test_bracketed_ipv6_address_is_accepted():
    try:
        listener = bind_remote("[::1]:0")
    except CannotBootError as error:
        pytest.skip(str(error))
    with listener:
        assert socket.AF_INET6 == listener.family


def test_group_gets_access(path):
    group = grp.getgrgid(os.getgid()).gr_name
    with bind_control(path, group):
        assert 0o660 == stat.S_IMODE(path.stat().st_mode)
        assert os.getgid() == path.stat().st_gid


def test_default_group_applies_only_to_root(path, monkeypatch):
    monkeypatch.setattr(sockets, "_DEFAULT_GROUP", grp.getgrgid(os.getgid()).gr_name)
    for uid, mode in ((0, 0o660), (1000, 0o600)):
        monkeypatch.setattr(os, "getuid", lambda uid=uid: uid)
        with bind_control(path):
            assert mode == stat.S_IMODE(path.stat().st_mode)


def test_unknown_group_is_rejected_and_socket_removed(path):
    with pytest.raises(CannotBootError, match="no group no-such-group"):
        bind_control(path, "no-such-group")
    assert not path.exists()


def test_socket_in_use_error_includes_pid(path):
    with bind_control(path), pytest.raises(CannotBootError, match=f"pid {os.getpid()}"):
        bind_control(path)


def test_ipv4_client_of_dual_stack_listener_has_ipv4_address():
    with bind_remote("[::]:0") as listener:
        listener.setblocking(True)
        with socket.create_connection(("127.0.0.1", listener.getsockname()[1])):
            client, address = listener.accept()
            client.close()
    assert "127.0.0.1" == unmap_ipv4(address[0])
    assert "127.0.0.1" == source_host("[::ffff:127.0.0.1]:9")
    assert "fd00::1" == unmap_ipv4("fd00::1")


def test_remote_api_uses_ipv4_if_the_kernel_has_no_ipv6(monkeypatch):
    monkeypatch.setattr(socket, "has_ipv6", False)
    with bind_remote_api("0.0.0.0:0") as listener:
        assert socket.AF_INET == listener.family

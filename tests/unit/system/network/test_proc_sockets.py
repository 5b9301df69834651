"""Tests for reading real sockets from /proc."""

import os
import socket

import pytest

from swarmd.system.network.proc_sockets import bound_sockets, open_files

NO_PROCESS = 2**22 + 1  # above the kernel's limit


@pytest.mark.parametrize(
    ("address", "expected"),
    [("127.0.0.9", "127.0.0.9"), ("::1", "::1"), ("::ffff:127.0.0.1", "127.0.0.1")],
)
def test_listener_is_listed_without_its_connections(address, expected):
    with socket.socket(socket.AF_INET6 if ":" in address else socket.AF_INET) as server:
        server.bind((address, 0))
        server.listen()
        port, inode = server.getsockname()[1], os.fstat(server.fileno()).st_ino
        with socket.create_connection((expected, port)) as client, server.accept()[0] as accepted:
            inodes = {os.fstat(entry.fileno()).st_ino for entry in (server, client, accepted)}
            found = [entry for entry in bound_sockets("tcp", "self") if entry.inode in inodes]
        assert [(expected, port, inode, 0)] == found
        assert f"socket:[{inode}]" in set(open_files(os.getpid()))


def test_exited_process_has_nothing():
    assert [] == [*open_files(NO_PROCESS), *bound_sockets("tcp", NO_PROCESS)]

"""Fixtures that run a server on a loopback port and a control socket."""

import tempfile
from collections.abc import Callable
from pathlib import Path

import pytest

from swarmd.rpc.server import Server
from tests.integration.rpc.probe import Probe, make_probe_server, run_server


@pytest.fixture
def directory():
    with tempfile.TemporaryDirectory(prefix="swd") as name:  # tmp_path may be too long for sockets
        yield Path(name)


@pytest.fixture
def probe():
    return Probe()


@pytest.fixture
def server_factory(probe) -> Callable[[], Server]:
    return lambda: make_probe_server(probe)


@pytest.fixture
async def server(server_factory, control):
    server = server_factory()
    server.listen_control(control)
    server.port = server.listen_remote("127.0.0.1:0")
    async with run_server(server):
        yield server


@pytest.fixture
def control(directory):
    return directory / "c.sock"


@pytest.fixture
def remote(server):
    return f"127.0.0.1:{server.port}"

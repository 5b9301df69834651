"""The socket that replaces the Docker socket in a container."""

import os
import select
import socket
import stat
import tempfile
from pathlib import Path

import pytest

from swarmd import api
from workers.agent.executors.docker.cluster_socket import ClusterSockets
from workers.agent.executors.docker.files import TaskFiles


@pytest.fixture
def root():
    with tempfile.TemporaryDirectory(dir="/dev/shm") as directory:
        yield Path(directory)


def create(root: Path, source: Path) -> list[dict]:
    files = TaskFiles("owner", [root])
    sockets = ClusterSockets(files, f"unix://{root}/engine.sock", root / "api.sock")
    mount = api.Mount(source=str(source), target="/docker.sock", readonly=True)
    return sockets.create(api.Task(id="task"), api.ContainerSpec(mounts=[mount]))


@pytest.mark.parametrize(
    ("source", "count"),
    [
        ("/var/run/docker.sock", 1),
        ("engine.sock", 1),
        ("link", 1),
        ("api.sock", 1),
        ("other", 0),
        (".", 0),
    ],
)
def test_only_docker_sockets_are_replaced(root, source, count):
    (root / "link").symlink_to("engine.sock")
    assert [True] * count == [mount["ReadOnly"] for mount in create(root, root / source)]


def test_socket_has_the_permissions_of_the_original(root):
    original, group = root / "engine.sock", os.getgid() or 1240
    original.touch()
    original.chmod(0o660)
    os.chown(original, -1, group)
    info = Path(create(root, original)[0]["Source"]).stat()
    assert (0o660, group) == (stat.S_IMODE(info.st_mode), info.st_gid)


def test_client_waits_for_the_api_and_can_half_close(root):
    (mount,) = create(root, root / "engine.sock")
    with socket.socket(socket.AF_UNIX) as client:
        client.connect(mount["Source"])
        client.sendall(b"request")
        client.shutdown(socket.SHUT_WR)
        with (
            socket.create_server(str(root / "api.sock"), family=socket.AF_UNIX) as listener,
            listener.accept()[0] as server,
        ):
            assert b"request" == server.recv(100, socket.MSG_WAITALL)
            server.sendall(b"response")
        assert b"response" == client.recv(100, socket.MSG_WAITALL)


def test_relay_exits_when_the_tasks_files_are_removed(root):
    (mount,) = create(root, root / "engine.sock")
    with socket.socket(socket.AF_UNIX) as client:
        client.connect(mount["Source"])
        TaskFiles("owner", [root]).remove("task")
        assert [client] == select.select([client], [], [], 20)[0]

"""The requests that `swarmctl dial-stdio` accepts as a forced command."""

import socket
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.support.paths import ROOT


@pytest.fixture
def directory() -> Iterator[Path]:
    with tempfile.TemporaryDirectory() as name:  # Unix socket paths must be short
        yield Path(name)


def start(directory: Path, original: str, *python_options: str) -> "subprocess.Popen[str]":
    command = ("-m", "swarmd.ctl", "dial-stdio", "--socket", f"{directory}/s.sock")
    return subprocess.Popen(
        [sys.executable, *python_options, *command],
        env={"SSH_ORIGINAL_COMMAND": original.replace("DIR", str(directory))},
        cwd=ROOT,
        text=True,
        **dict.fromkeys(("stdin", "stdout", "stderr"), subprocess.PIPE),
    )


@pytest.mark.parametrize(
    ("original", "name", "greets"),
    [
        ("swarmctl dial-stdio control", "s.sock", True),
        ("swarmctl dial-stdio --socket DIR/s.sock control", "s.sock", True),
        ("docker system dial-stdio", "swarmd-docker.sock", False),
        (
            "docker --host unix://DIR/swarmd-docker.sock system dial-stdio",
            "swarmd-docker.sock",
            False,
        ),
        (
            "docker --host=unix://DIR/swarmd-docker.sock system dial-stdio",
            "swarmd-docker.sock",
            False,
        ),
    ],
)
def test_request_is_relayed(directory: Path, original: str, name: str, greets: bool):
    with socket.create_server(str(directory / name), family=socket.AF_UNIX) as server:
        server.settimeout(60)
        with start(directory, original, "-Ximporttime") as process, server.accept()[0] as peer:
            peer.sendall(b"response")
            peer.shutdown(socket.SHUT_WR)
            output, imports = process.communicate()
    greeting = f"swarmd-dial-stdio/1 ok {directory / name}\n" if greets else ""
    assert f"{greeting}response" == output
    assert not {"click", "grpc", "asyncio"} & set(imports.split())


@pytest.mark.parametrize(
    "original",
    [
        "",
        "sh",
        "swarmctl service ls",
        "swarmctl dial-stdio '",
        "swarmctl dial-stdio --socket DIR/s.sock",
        "swarmctl dial-stdio control; id",
        "swarmctl dial-stdio dashboard 22",
        "swarmctl dial-stdio --socket DIR/other.sock control",
        "docker --host unix://DIR/other.sock system dial-stdio",
        "docker --host=tcp://127.0.0.1:22 system dial-stdio",
        "docker ps",
    ],
)
def test_other_requests_are_refused(directory: Path, original: str):
    with start(directory, original) as process:
        output = "".join(process.communicate())
    assert 1 == process.returncode
    assert "this SSH key" in output or "usage:" in output

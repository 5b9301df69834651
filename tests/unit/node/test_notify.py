"""systemd notifications and the unit file."""

import asyncio
import shutil
import socket
import subprocess
import tempfile
from pathlib import Path
from types import SimpleNamespace

import pytest

from swarmd.node import run
from swarmd.system.service_managers.notify import notify


@pytest.mark.parametrize("abstract", [False, True])
def test_notification_is_sent(abstract):
    with (
        tempfile.TemporaryDirectory(prefix="swd") as directory,
        socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as listener,
    ):
        address = f"{directory}/notify"
        listener.bind("\0" + address if abstract else address)
        notify({"NOTIFY_SOCKET": "@" + address if abstract else address}, READY="1", STATUS="fine")
        assert b"READY=1\nSTATUS=fine" == listener.recv(100)


def test_unset_socket_is_ignored():
    notify({}, READY="1")


def test_missing_socket_is_ignored(tmp_path):
    notify({"NOTIFY_SOCKET": str(tmp_path / "gone")}, READY="1")


async def test_waiting_node_reports_ready_after_a_timeout(monkeypatch):
    """Otherwise systemd would kill a node that is locked or cannot reach its manager."""
    notifications: asyncio.Queue[dict[str, str]] = asyncio.Queue()
    monkeypatch.setattr(run, "notify", lambda **state: notifications.put_nowait(state))
    monkeypatch.setattr(run, "READY_TIMEOUT_SECONDS", 0.01)
    ready = asyncio.Event()
    task = asyncio.create_task(run._notify_ready(SimpleNamespace(ready=ready)))
    first = await notifications.get()
    assert ("1", "not ready yet") == (first["READY"], first["STATUS"].partition(":")[0])
    ready.set()
    assert {"READY": "1", "STATUS": "ready"} == await notifications.get()
    await task


def test_ready_timeout_is_below_the_unit_timeout():
    unit = Path(__file__).parents[3] / "deploy" / "swarmd.service"
    (line,) = [
        entry for entry in unit.read_text().splitlines() if entry.startswith("TimeoutStartSec=")
    ]
    assert run.READY_TIMEOUT_SECONDS < int(line.partition("=")[2])


@pytest.mark.skipif(shutil.which("systemd-analyze") is None, reason="requires systemd")
def test_unit_passes_systemd_analyze(tmp_path):
    unit = Path(__file__).parents[3] / "deploy" / "swarmd.service"
    copy = tmp_path / unit.name
    for path in unit.parent.glob("*.service"):
        (tmp_path / path.name).write_text(path.read_text().replace("=/opt/swarmd/", "=/bin/true "))
    result = subprocess.run(
        ["systemd-analyze", "verify", str(copy)],
        capture_output=True,
        text=True,
        timeout=30,
        check=False,
    )
    assert (0, "") == (result.returncode, result.stderr)

"""Canaries, artifacts and rollbacks keep working while the disk is full."""

import os
import signal
import subprocess
import sys
from pathlib import Path

import pytest

from swarmd.errors import ExitStatus
from tests.support.faults.disks import fill
from tests.support.nodes.cluster import RealNode, wait

pytestmark = [pytest.mark.faults, pytest.mark.timeout(240)]


def wait_versions(node: RealNode, *expected: str, exclude=()) -> list[int]:
    """Wait until the running tasks are of these versions, and return their PIDs."""
    found: dict[int, str] = {}

    def has_versions() -> bool:
        found.clear()
        for pid in set(node.running().values()).difference(exclude):
            try:
                found[pid] = Path(f"/proc/{pid}/cwd/version").read_text()
            except OSError:
                return False
        return sorted(found.values()) == [*expected]

    wait(has_versions, f"versions {expected}")
    return [*found]


def test_canary_is_restarted_promoted_and_rolled_back(node: RealNode, mount, tmp_path) -> None:
    disk = mount("size=96m")  # Uploads need 64 MiB of free space.
    node.state_dir = disk / "state"
    node.run()

    def deploy(version: str, *arguments: str) -> "subprocess.CompletedProcess[str]":
        (tmp_path / "version").write_text(version)
        return node.ctl("service", arguments[0], f"--artifact={tmp_path}", *arguments[1:])

    options = ("--replicas=2", "--update-monitor=10ms", "--rollback-delay=2s")
    assert 0 == deploy("1", "create", "--name=app", *options, "host", "sleep", "1d").returncode
    assert 0 == deploy("2", "update", "--canary=1", "app").returncode
    crashed = wait_versions(node, "1", "2")

    ballast = fill(disk)
    for pid in crashed:
        os.kill(pid, signal.SIGKILL)
    wait_versions(node, "1", "2", exclude=crashed)
    refused = deploy("3", "update", "app")
    assert (1, True) == (refused.returncode, "no space left" in refused.stderr), refused.stderr
    assert 0 == node.ctl("service", "promote", "--force", "app").returncode
    promoted = wait_versions(node, "2", "2")

    rollback = [sys.executable, "-m", "swarmd.ctl", "service", "rollback", "app"]
    with subprocess.Popen(rollback, env=node.environment) as client:
        wait(lambda: set(promoted) - node.task_processes().keys(), "the rollback to start")
        client.kill()
    restored = wait_versions(node, "1", "1")

    ballast.unlink()
    wait(lambda: ExitStatus.CLEAN == node.swarmd("status").returncode, "the recovery")
    assert set(restored) == node.task_processes().keys()
    assert 0 == deploy("3", "update", "app").returncode
    wait_versions(node, "3", "3")


def test_every_refused_upload_names_the_full_disk(node: RealNode, mount, tmp_path) -> None:
    """The refusal races with the client's writes, which decides whether grpcio reports it."""
    disk = mount("size=96m")
    node.state_dir = disk / "state"
    node.run()
    (tmp_path / "data").write_bytes(bytes(4 << 20))
    fill(disk)
    for _ in range(150):
        refused = node.ctl("service", "create", f"--artifact={tmp_path}", "host", "true")
        assert "no space left" in refused.stderr

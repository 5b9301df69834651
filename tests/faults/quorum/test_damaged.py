"""A manager in a quorum names a damaged file, keeps its tasks, and recovers once it is restored."""

import os
import re
import signal
from pathlib import Path

import pytest

from swarmd.security import data_key
from tests.support.nodes.cluster import RealNode, wait

pytestmark = [pytest.mark.faults, pytest.mark.timeout(300)]


def truncate(path: Path) -> None:
    path.write_bytes(path.read_bytes()[:40])


def overwrite(path: Path) -> None:
    path.write_bytes(b"\xa5" * path.stat().st_size)


def replace_data_key(path: Path) -> None:
    data_key.replace_keys(path, [b"x" * 32])


def stop(node: RealNode) -> None:
    assert node.pid, "the node is not running"
    os.kill(node.pid, signal.SIGTERM)
    wait(lambda: not node.report and not node.is_locked(), "stopped")


def wait_reported_absent(other: RealNode) -> None:
    def is_reported() -> bool:
        verdict = other.swarmd("status").stdout
        return bool(re.match(r"manager \S+( \S+)? is unreachable", verdict))

    wait(lambda: not is_reported(), "the start of the manager")
    wait(is_reported, "the verdict", 100)
    assert 4 == other.swarmd("status", "--check").returncode


@pytest.mark.parametrize(
    ("name", "damage", "expected"),
    [
        ("etcd/quorum.json", truncate, "quorum.json is not a valid list of managers"),
        ("etcd/data/member/snap/db", overwrite, "etcd cannot use .*/etcd/data "),
        (
            "certificates/swarm-node.key",
            replace_data_key,
            "(?=.*swarm-node.key).*encrypted with another data key",
        ),
    ],
)
def test_damaged_file_is_reported_until_it_is_restored(three, name, damage, expected):
    three.wait_tasks()
    node = next(node for node in (*three.followers, three.leader) if node.task_processes())
    pids = node.task_processes().keys()
    stop(node)
    path = node.state_dir / name
    original = path.read_bytes()
    try:
        damage(path)
        process = node.spawn()
        wait(lambda: re.search(expected, node.report.get("obstacle", "")), "the reason")
        assert pids == node.task_processes().keys()
        if name.endswith("snap/db"):  # Only this case, because the verdict takes a minute.
            wait_reported_absent(next(other for other in three.nodes if other is not node))
    finally:
        path.write_bytes(original)
    three.wait_healthy()
    assert process.pid == node.pid

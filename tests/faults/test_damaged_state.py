"""Startup fails on a damaged state file, names the file, and leaves it unchanged."""

import signal
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from swarmd.errors import ExitStatus
from tests.support.cluster import RealNode

pytestmark = [pytest.mark.faults, pytest.mark.timeout(120)]

_STORE, _TASKS = "store/swarm.db", "worker/tasks.db"
_DAMAGE: dict[str, Callable[[bytes], bytes]] = {
    "truncated": lambda original: original[: len(original) // 2 // 512 * 512 + 100],
    "empty": lambda original: b"",
    "garbage": lambda original: b"\xa5" * len(original),
    "corrupt": lambda original: original[:4096] + b"\0" * 4096 + original[8192:],
}


@pytest.fixture(scope="module")
def stopped() -> Iterator[tuple[RealNode, str, dict[str, int]]]:
    """Provide a stopped node, its service, and the PIDs of the tasks that are still running."""
    with RealNode() as node:
        process = node.run()
        service = node.create_service("sleep", "1000", replicas=2)
        pids = node.wait_running(service, 2)
        process.send_signal(signal.SIGTERM)
        assert ExitStatus.CLEAN == process.wait(30)
        yield node, service, pids


def contents(directory: Path) -> dict[str, bytes]:
    """Read a directory's files, ignoring SQLite's empty and shared-memory files."""
    files = {path.name: path.read_bytes() for path in directory.iterdir()}
    return {name: data for name, data in files.items() if data and not name.endswith("-shm")}


@pytest.mark.parametrize("damage", _DAMAGE)
@pytest.mark.parametrize("name", [_STORE, _TASKS])
def test_damaged_database_is_reported_and_unchanged(
    stopped: tuple[RealNode, str, dict[str, int]], name: str, damage: str
) -> None:
    node, _, pids = stopped
    check_startup_fails(node, node.state_dir / name, _DAMAGE[damage])
    assert set(pids.values()) <= set(node.task_processes())


@pytest.mark.parametrize("name", ["swarm-root-ca.crt", "swarm-node.crt", "swarm-node.key"])
def test_damaged_certificate_is_reported_and_unchanged(
    stopped: tuple[RealNode, str, dict[str, int]], name: str
) -> None:
    node, *_ = stopped
    check_startup_fails(node, node.state_dir / "certificates" / name, _DAMAGE["garbage"])


def check_startup_fails(node: RealNode, path: Path, damage: Callable[[bytes], bytes]) -> None:
    original = path.read_bytes()
    path.write_bytes(damage(original))
    before = contents(path.parent)
    try:
        status, line = node.run_until_exit()
        assert (ExitStatus.CANNOT_BOOT, True) == (status, str(path) in line), line
        assert before == contents(path.parent)
    finally:
        path.write_bytes(original)


def test_node_recovers_after_files_are_restored(
    stopped: tuple[RealNode, str, dict[str, int]],
) -> None:
    node, service, pids = stopped
    process = node.run()
    assert pids == node.wait_running(service, 2)
    process.send_signal(signal.SIGTERM)
    assert ExitStatus.CLEAN == process.wait(30)

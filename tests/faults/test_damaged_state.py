"""A node names a damaged store or key, leaves it unchanged, and keeps its tasks."""

import signal
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from swarmd.errors import ExitStatus
from tests.support.nodes.cluster import RealNode, wait

pytestmark = [pytest.mark.faults, pytest.mark.timeout(120)]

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


@pytest.mark.parametrize(
    ("name", "damage"),
    [
        *(("store/swarm.db", damage) for damage in _DAMAGE),
        ("certificates/swarm-node.key", "garbage"),
    ],
)
def test_damaged_file_is_reported_and_unchanged(
    stopped: tuple[RealNode, str, dict[str, int]], name: str, damage: str
) -> None:
    node, _, pids = stopped
    path = node.state_dir / name
    original = path.read_bytes()
    path.write_bytes(_DAMAGE[damage](original))
    before = contents(path.parent)
    process = node.spawn()
    try:
        wait(lambda: str(path) in node.report.get("obstacle", ""), "the reason")
        status = node.swarmd("status")
        assert (ExitStatus.DEGRADED, True) == (status.returncode, "degraded" in status.stdout)
        assert set(pids.values()) == node.task_processes().keys()
    finally:
        process.terminate()
        process.wait(30)
        after = contents(path.parent)
        path.write_bytes(original)
    assert before == after


def test_node_without_tasks_exits_if_its_store_is_damaged() -> None:
    with RealNode() as node:
        node.run().terminate()
        node.wait_exit()
        path = node.state_dir / "store/swarm.db"
        path.write_bytes(_DAMAGE["garbage"](path.read_bytes()))
        status, line = node.run_until_exit()
        assert (ExitStatus.CANNOT_BOOT, True) == (status, str(path) in line), line


@pytest.mark.parametrize("damage", _DAMAGE)
def test_damaged_task_database_is_set_aside(
    stopped: tuple[RealNode, str, dict[str, int]], damage: str
) -> None:
    node, service, pids = stopped
    path = node.state_dir / "worker/tasks.db"
    damaged = _DAMAGE[damage](path.read_bytes())
    path.write_bytes(damaged)
    process = node.run()
    try:
        assert pids == node.wait_running(service, 2)
        wait(lambda: str(path) in node.swarmd("status", "--json").stdout, "the warning")
        aside = path.with_name("tasks.db.damaged")
        wait(lambda: aside.exists() and damaged == aside.read_bytes(), "the damaged file")
        assert set(pids.values()) == node.task_processes().keys()
    finally:
        process.terminate()
        process.wait(30)


def test_node_recovers_after_files_are_restored(
    stopped: tuple[RealNode, str, dict[str, int]],
) -> None:
    node, service, pids = stopped
    process = node.run()
    assert pids == node.wait_running(service, 2)
    process.send_signal(signal.SIGTERM)
    assert ExitStatus.CLEAN == process.wait(30)

"""Crash the store migration to etcd at each step."""

import asyncio
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from pathlib import Path
from random import Random

import pytest

from swarmd.common.clock import SystemClock
from swarmd.config import NodeConfig
from swarmd.state.quorum_file import EXISTING, QuorumFile, is_shared
from swarmd.state.state_dir import StateDir
from tests.support.faults.store_migration import open_store, read_counter
from tests.support.paths import ROOT
from tests.support.servers.etcd import skip_reason
from workers.manager.membership.quorum.addresses import AddressBook
from workers.manager.membership.quorum.startup import open_quorum

pytestmark = [
    pytest.mark.faults,
    pytest.mark.skipif(bool(skip_reason()), reason=skip_reason() or ""),
    pytest.mark.timeout(300),
]
_KILLED = -9
_STEPS = 10


@pytest.fixture
def state_dir() -> Iterator[StateDir]:
    with tempfile.TemporaryDirectory(prefix="swd") as root:  # a socket's path must be short
        directory = StateDir(Path(root) / "s")
        directory.make()
        yield directory


def migrate(state_dir: StateDir, crash_step: str) -> tuple[int, str]:
    """Run the migration and return its exit code and output."""
    result = subprocess.run(
        [
            sys.executable,
            "-m",
            "tests.support.faults.store_migration",
            str(state_dir.root),
            crash_step,
        ],
        cwd=ROOT,
        capture_output=True,
        text=True,
        timeout=120,
        check=False,
    )
    return result.returncode, result.stdout.strip() or result.stderr


async def recover(state_dir: StateDir) -> int:
    """Recover as a restarted manager would, and return the stored counter."""
    if not is_shared(state_dir.quorum):
        config = NodeConfig(state_dir=state_dir.root, hostname="n1")
        book, messages = AddressBook(state_dir), []
        assert await open_quorum(config, book, messages.append, SystemClock(), Random(0)) is None
        assert [False] == [message.shared for message in messages[-1:]], "etcd must be stopped"
        assert [] == list(state_dir.root.glob("etcd*"))
    async with open_store(state_dir) as store:
        return read_counter(store)


def acknowledged(state_dir: StateDir) -> int:
    return int((state_dir.root / "acknowledged").read_text() or 0)


def test_migration_is_atomic_at_every_step(state_dir: StateDir):
    for step in range(1, _STEPS + 1):
        assert not is_shared(state_dir.quorum), f"before step {step}"
        status, output = migrate(state_dir, str(step))
        assert _KILLED == status, f"no crash at step {step}: {output}"
        counter = asyncio.run(recover(state_dir))
        assert acknowledged(state_dir) <= counter, f"lost by a kill before step {step}"
    assert QuorumFile(node_id="n1", members={"n1": "127.0.0.1:1"}, start=EXISTING) == (
        QuorumFile.load(state_dir.quorum)
    )


def test_migration_rolls_back_if_etcd_dies_and_succeeds_on_retry(state_dir: StateDir):
    status, output = migrate(state_dir, "e5")
    assert (0, "undone: Unavail") == (status, output[:15]), output
    assert [] == list(state_dir.root.glob("etcd*"))
    assert (0, f"moved in {_STEPS} steps") == migrate(state_dir, "0")
    assert 0 < acknowledged(state_dir) <= asyncio.run(recover(state_dir))

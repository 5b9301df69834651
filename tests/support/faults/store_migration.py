"""Migrate a store to etcd and crash at a chosen step.

Usage: python -m tests.support.faults.store_migration DIR STEP

The process kills itself before step number STEP, counted from 1. With 0, it runs to completion.
With the prefix `e`, it kills etcd instead and continues.

The steps are the start of etcd, each etcd transaction, each rename in or of the etcd directory, and
each time that directory is opened to be synced or locked. During the migration the process
increments a counter in the store and writes the last acknowledged value to DIR/acknowledged.
"""

import asyncio
import contextlib
import os
import signal
import subprocess
import sys
from collections.abc import AsyncIterator
from pathlib import Path
from random import Random
from typing import Any

from swarmd import api
from swarmd.common.clock import SystemClock
from swarmd.config import NodeConfig
from swarmd.ipc.messages import Quorum, Up
from swarmd.security import data_key
from swarmd.state.quorum_file import QuorumFile
from swarmd.state.state_dir import StateDir
from swarmd.store import Store, WriteTx
from swarmd.store.etcd import EtcdBackend, EtcdClient, EtcdLease
from swarmd.system.etcd_program import find_etcd
from workers.etcd.command import command_line
from workers.manager.membership.quorum.migration import StoreMigration
from workers.manager.membership.startup.encrypted_store import open_backend

_OBJECT_COUNT = 600  # requires more than one migration transaction
_OPEN_EVENT = "open"  # a directory must be opened to be synced


class StepCounter:
    """Counts migration steps and injects the crash."""

    def __init__(self, crash_step: str, directory: Path) -> None:
        self._kills_etcd = crash_step.startswith("e")
        self._crash_step = int(crash_step.lstrip("e"))
        self._directory = directory
        self.count = 0
        self.etcd: subprocess.Popen[bytes] | None = None

    def audit(self, event: str, arguments: tuple[Any, ...]) -> None:
        renamed = event == "os.rename" and str(arguments[0]).startswith(str(self._directory))
        if renamed or (event == _OPEN_EVENT and str(arguments[0]) == str(self._directory)):
            self.advance()

    def advance(self) -> None:
        self.count += 1
        if self.count == self._crash_step:
            if self._kills_etcd and self.etcd is not None:
                self.etcd.kill()
                self.etcd.wait()
            else:
                os.kill(os.getpid(), signal.SIGKILL)


async def migrate(state_dir: StateDir, crash_step: str) -> str:
    """Run the migration and return a description of the outcome."""
    steps = StepCounter(crash_step, state_dir.etcd)
    clock = SystemClock()

    def report(message: Up) -> None:
        if message == Quorum(shared=True):
            steps.advance()
            steps.etcd = run_etcd(state_dir)

    async with Store(await open_backend(state_dir), clock) as store:
        if not len(store.view().configs):
            await store.batch([create(str(number)) for number in range(_OBJECT_COUNT)])
        writer = asyncio.create_task(write(store, state_dir.root / "acknowledged"))
        sys.addaudithook(steps.audit)
        count_transactions(steps)
        try:
            await StoreMigration(store, state_dir, report, clock=clock).migrate("n1", "127.0.0.1:1")
        except Exception as error:  # noqa: BLE001  reported to the test on stdout
            await store.update(increment_counter)  # the store must accept writes again
            return f"undone: {error!r}"
        finally:
            writer.cancel()
        return f"moved in {steps.count} steps"


def count_transactions(steps: StepCounter) -> None:
    txn = EtcdClient.txn

    async def counting_txn(self: EtcdClient, *arguments: Any) -> Any:
        steps.advance()
        return await txn(self, *arguments)

    EtcdClient.txn = counting_txn  # type: ignore[method-assign]


def create(name: str) -> Any:
    def change(tx: WriteTx) -> api.Config:
        spec = api.ConfigSpec(annotations=api.Annotations(name=name), data=b"x")
        return tx.configs.create(api.Config(id=f"id-{name}", spec=spec))

    return change


def increment_counter(tx: WriteTx) -> int:
    config = tx.configs.copy("id-0")
    labels = config.spec.annotations.labels
    labels["v"] = str(int(labels["v"] or 0) + 1)
    tx.configs.update(config)
    return int(labels["v"])


def read_counter(store: Store) -> int:
    """Return the counter's value, after checking that no object is missing."""
    assert _OBJECT_COUNT == len(store.view().configs)
    config = store.view().configs.get("id-0")
    assert config is not None
    return int(config.spec.annotations.labels["v"] or 0)


async def write(store: Store, acknowledged: Path) -> None:
    """Increment the counter until a write fails."""
    with acknowledged.open("w") as file:
        while True:
            number = await store.update(increment_counter)
            file.seek(0)
            file.write(str(number))
            file.flush()
            await asyncio.sleep(0.001)


def run_etcd(state_dir: StateDir) -> "subprocess.Popen[bytes]":
    """Start an etcd that exits with this process."""
    quorum = QuorumFile.load(state_dir.quorum)
    assert quorum is not None
    for stale_socket in state_dir.etcd.glob("*:0"):
        stale_socket.unlink()  # etcd recreates its sockets
    command = command_line(
        find_etcd().path, NodeConfig(state_dir=state_dir.root, hostname="n1"), quorum
    )
    return subprocess.Popen(command, cwd=state_dir.etcd, stderr=subprocess.DEVNULL)


@contextlib.asynccontextmanager
async def open_store(state_dir: StateDir) -> AsyncIterator[Store]:
    """Open the store with whichever backend currently holds the data."""
    clock, rng = SystemClock(), Random(0)
    if QuorumFile.load(state_dir.quorum) is None:
        async with Store(await open_backend(state_dir), clock) as store:
            yield store
        return
    etcd = run_etcd(state_dir)
    try:
        client = EtcdClient(state_dir.etcd / "client:0")
        lease = EtcdLease(client, "n1", 2, clock, rng)
        await client.get(b"any", 30)
        cipher = data_key.ensure_data_keys(state_dir.node_key).make_cipher(state_dir.node_key)
        async with Store(EtcdBackend(client, lease, cipher, clock, rng), clock) as store:
            yield store
    finally:
        etcd.kill()
        etcd.wait()


if __name__ == "__main__":
    sys.stdout.write(asyncio.run(migrate(StateDir(Path(sys.argv[1])), sys.argv[2])))

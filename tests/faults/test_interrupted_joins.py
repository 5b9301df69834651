"""Manager joins complete automatically after crashes at each stage.

A wrapper delays the start of etcd, which pauses the join at the stage under test.
"""

import contextlib
import itertools
import json
import shutil
import signal
import subprocess
import threading
from collections.abc import Callable, Iterator
from pathlib import Path

import grpc
import pytest

from swarmd import api
from swarmd.api.protos import etcd_pb2 as etcd
from swarmd.api.protos import etcd_pb2_grpc
from swarmd.state.quorum_file import EXISTING, MOVING
from tests.support.consistency.quorum import (
    Managers,
    etcd_pid,
    host_pids,
    manager_token,
    signal_all,
    skip_reason,
)
from tests.support.nodes.cluster import RealNode, wait

pytestmark = [
    pytest.mark.faults,
    pytest.mark.skipif(bool(skip_reason()), reason=skip_reason() or ""),
    pytest.mark.timeout(600),
]


class GatedNode(RealNode):
    """A node whose etcd does not start until `release` is called."""

    def __init__(self, *options: str, state_dir: Path | None = None) -> None:
        super().__init__(*options, state_dir=state_dir)
        self._gate = self.root / "hold"
        self._gate.touch()
        etcd = self.root / "bin" / "etcd"
        etcd.parent.mkdir()
        wait_script = f'[ "$1" = --version ] || while [ -e {self._gate} ]; do sleep 0.05; done'
        etcd.write_text(f'#!/bin/sh\n{wait_script}\nexec {shutil.which("etcd")} "$@"\n')
        etcd.chmod(0o755)
        self.environment["PATH"] = f"{etcd.parent}:{self.environment['PATH']}"

    def release(self) -> None:
        self._gate.unlink()

    @property
    def stage(self) -> str:
        """The start mode in quorum.json, or an empty string if the file does not exist."""
        try:
            return str(json.loads((self.state_dir / "etcd/quorum.json").read_bytes())["start"])
        except FileNotFoundError:
            return ""

    @property
    def migration_count(self) -> int:
        """The number of store migrations that the node has started."""
        return self.log.count("moving the store into etcd")

    def start_join(self, first: RealNode, token: str) -> None:
        self.environment |= {"SWARMD_JOIN_ADDR": first.remote, "SWARMD_JOIN_TOKEN": token}
        self.spawn()

    def crash(self) -> None:
        """Kill all of the node's processes and restart it."""
        signal_all(host_pids(self), signal.SIGKILL)
        self.respawn()

    def respawn(self) -> None:
        wait(lambda: not self.report and not self.is_locked(), "the node to exit")
        self.spawn()


@pytest.fixture(scope="module")
def nodes() -> Iterator[list[GatedNode]]:
    with contextlib.ExitStack() as stack:
        yield [stack.enter_context(GatedNode()) for _ in range(4)]


def test_managers_join_after_repeated_crashes_during_migration(nodes: list[GatedNode]):
    first, *others, _ = nodes
    first.run()
    service = first.create_service("sleep", "1000", replicas=3)
    tasks = first.wait_running(service, 3)
    token = manager_token(first)
    with background_writes(first) as acknowledged:
        for node in others:
            node.release()
            node.start_join(first, token)
        wait_migrating(first, 1)
        signal_all([etcd_pid(first)], signal.SIGKILL)
        wait_migrating(first, 1)
        signal_all([first.worker_pid("manager")], signal.SIGKILL)
        wait_migrating(first, 2)
        signal_all([first.pid], signal.SIGKILL)
        first.respawn()
        wait_migrating(first, 3)
        first.crash()
        wait_migrating(first, 4)
        before = len(acknowledged)
        wait(lambda: len(acknowledged) > before, "a write during the migration")
        first.release()
        wait(lambda: first.stage == EXISTING, "the migration to finish")
        first.crash()
        wait(first.is_ready, "ready")
        Managers([first, *others]).wait_healthy()
    assert set() == set(acknowledged) - config_names(others[0])
    assert tasks == first.wait_running(service, 3)


@contextlib.contextmanager
def background_writes(*nodes: RealNode) -> Iterator[list[str]]:
    """Create configs on the nodes in rotation, and yield the list of acknowledged names."""
    stopped = threading.Event()
    acknowledged: list[str] = []

    def write() -> None:
        for number in itertools.count():
            if stopped.wait(0.1):
                return
            node = nodes[number % len(nodes)]
            name = f"n{number}-{id(stopped)}"
            spec = api.ConfigSpec(annotations=api.Annotations(name=name), data=b"x")
            with contextlib.suppress(OSError, grpc.RpcError):
                node.call("CreateConfig", api.CreateConfigRequest(spec=spec))
                acknowledged.append(name)

    thread = threading.Thread(target=write, daemon=True)
    thread.start()
    try:
        yield acknowledged
    finally:
        stopped.set()
        thread.join(60)
    assert not thread.is_alive(), "the writer did not stop"


def config_names(node: RealNode) -> set[str]:
    configs = node.call("ListConfigs", api.ListConfigsRequest()).configs
    return {config.spec.annotations.name for config in configs}


def wait_migrating(node: GatedNode, attempt: int) -> None:
    """Wait until at least this migration attempt has reached the start of etcd."""
    before = etcd_pid(node)
    wait(
        lambda: (
            node.migration_count >= attempt
            and node.stage == MOVING
            and etcd_pid(node) not in (0, before)
        ),
        f"migration attempt {attempt}",
        120,
    )


def test_crashed_joiner_does_not_block_other_joins(nodes: list[GatedNode]):
    *three, joiner = nodes
    managers = Managers(three)
    leader = managers.leader
    with background_writes(*three) as acknowledged:
        joiner.start_join(three[0], manager_token(leader))
        wait(lambda: joiner.stage == EXISTING and etcd_pid(joiner), "the member to be added")
        signal_all(host_pids(joiner), signal.SIGKILL)

        wiped = managers.followers[0]  # loses its data and must be added again
        signal_all(host_pids(wiped), signal.SIGKILL)
        wait(lambda: not wiped.report and not wiped.is_locked(), "the node to exit")
        shutil.rmtree(wiped.state_dir / "etcd")
        wiped.spawn()
        wait(lambda: is_voter(wiped), "the member to become a voter", 120)

        joiner.release()
        joiner.spawn()
        wait(lambda: joiner.stage == EXISTING and etcd_pid(joiner), "the member to rejoin", 120)
        leader = managers.leader
        leader.crash()  # during the join
        wait(lambda: etcd_pid(joiner), "its etcd")
        joiner.crash()
        wait(lambda: leader.is_ready() and joiner.is_ready(), "ready", 120)
        Managers(nodes).wait_healthy()
    assert set() == set(acknowledged) - config_names(joiner)


def is_voter(node: RealNode) -> bool:
    with (
        contextlib.suppress(grpc.RpcError),
        grpc.insecure_channel(f"unix:{node.state_dir}/etcd/client:0") as channel,
    ):
        stub = etcd_pb2_grpc.MaintenanceStub(channel)
        status = stub.Status(etcd.StatusRequest(), timeout=2)
        return bool(status.leader and not status.isLearner)
    return False


def test_migration_waits_for_disk_space(mount: Callable[[str], Path]):
    disk = mount("size=100m")
    with RealNode(state_dir=disk / "state") as first, RealNode() as second:
        first.run()
        second.environment |= {"SWARMD_JOIN_ADDR": first.remote}
        second.environment["SWARMD_JOIN_TOKEN"] = manager_token(first)
        second.spawn()
        wait(lambda: "not enough disk space" in second.log, "the reason")
        first.create_service("true", replicas=0)
        assert not (first.state_dir / "etcd").exists()
        subprocess.run(["mount", "-o", "remount,size=500m", str(disk)], check=True)
        Managers([first, second]).wait_healthy()

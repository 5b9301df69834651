"""The three-manager cluster shared by this package."""

import os
import tempfile
from collections.abc import Iterator
from pathlib import Path
from typing import Final

import pytest

from tests.fakes.running_node import is_alive
from tests.support.consistency.quorum import Managers, manager_cluster, skip_reason
from tests.support.faults.disks import tmpfs_mounts
from tests.support.faults.shifted_clock import ShiftedClock
from tests.support.faults.shifted_clock import skip_reason as clock_skip_reason
from tests.support.nodes.cluster import RealNode, wait

QUOTA: Final = 32 << 20
TASKS: Final = 6
_DISK_OPTIONS: Final = "size=500m"  # etcd keeps five WAL files of 64 MiB


class QuorumCluster(Managers):
    """Managers that each have an adjustable clock and a small disk, if the host supports it."""

    clocks: dict[RealNode, ShiftedClock]

    def wait_tasks(self) -> dict[str, int]:
        """Wait until every task of the service has a live process, and return their PIDs.

        After a restart, the store lists killed tasks as running until their agents report them.
        """
        pids: dict[str, int] = {}

        def are_all_alive() -> bool:
            nonlocal pids
            pids = self.nodes[0].settled(self.service)
            return len(pids) == TASKS and all(map(is_alive, pids.values()))

        wait(are_all_alive, f"{TASKS} live tasks")
        return pids


@pytest.fixture(scope="package")
def cluster() -> Iterator[QuorumCluster]:
    if skip_reason():
        pytest.skip(skip_reason())
    clocks: dict[RealNode, ShiftedClock] = {}
    with tempfile.TemporaryDirectory(prefix="swd") as directory, tmpfs_mounts() as mount:

        def make_node(_: int) -> RealNode:
            disk = mount(_DISK_OPTIONS) / "state" if os.getuid() == 0 else None
            node = RealNode(f"--quota-backend-bytes={QUOTA}", state_dir=disk)
            if not clock_skip_reason():
                clocks[node] = ShiftedClock(Path(directory))
                node.environment |= clocks[node].environment
            return node

        with manager_cluster(3, make_node) as managers:
            cluster = QuorumCluster(managers.nodes)
            cluster.clocks = clocks
            first = managers.nodes[0]
            # A killed node restarts slowly on a busy machine. Do not reschedule its tasks.
            assert 0 == first.ctl("cluster", "update", "--heartbeatperiod=20s").returncode
            cluster.service = first.create_service("sleep", "10000", replicas=TASKS)
            first.settled()
            yield cluster


@pytest.fixture
def three(cluster: QuorumCluster) -> Iterator[QuorumCluster]:
    """Provide the cluster with three healthy managers, and check them again afterwards."""
    cluster.wait_healthy()
    yield cluster
    cluster.wait_healthy()


@pytest.fixture
def managers(three: QuorumCluster) -> Iterator[QuorumCluster]:
    """Provide the cluster, and check afterwards that the test restarted no task."""
    before = three.wait_tasks()
    yield three
    three.wait_healthy()
    wait(lambda: three.nodes[0].running(three.service) == before, "the original tasks")

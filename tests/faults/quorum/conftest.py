"""The cluster of the tests here."""

import os
import tempfile
from collections.abc import Iterator
from pathlib import Path
from typing import Final

import pytest

from tests.support.cluster import RealNode, wait
from tests.support.disks import tmpfs_mounts
from tests.support.quorum import Managers, manager_cluster, skip_reason
from tests.support.shifted_clock import ShiftedClock
from tests.support.shifted_clock import why_not as why_no_clock

QUOTA: Final = 32 << 20
TASKS: Final = 6
_DISK: Final = "size=500m"  # etcd keeps five files of 64 MiB of its log


class QuorumCluster(Managers):
    """`clocks` are the nodes' own, and so are their small disks, where this host can make such."""

    clocks: dict[RealNode, ShiftedClock]


@pytest.fixture(scope="package")
def cluster() -> Iterator[QuorumCluster]:
    if skip_reason():
        pytest.skip(skip_reason())
    clocks: dict[RealNode, ShiftedClock] = {}
    with tempfile.TemporaryDirectory(prefix="swd") as directory, tmpfs_mounts() as mount:

        def make(_: int) -> RealNode:
            disk = mount(_DISK) / "state" if os.getuid() == 0 else None
            node = RealNode(f"--quota-backend-bytes={QUOTA}", state_dir=disk)
            if not why_no_clock():
                clocks[node] = ShiftedClock(Path(directory))
                node.environment |= clocks[node].environment
            return node

        with manager_cluster(3, make) as managers:
            cluster = QuorumCluster(managers.nodes)
            cluster.clocks = clocks
            first = managers.nodes[0]
            # On a busy machine a killed node is away for long; its tasks are not to be given up.
            assert 0 == first.ctl("cluster", "update", "--heartbeatperiod=20s").returncode
            cluster.service = first.create_service("sleep", "10000", replicas=TASKS)
            first.wait_running(cluster.service, TASKS)
            yield cluster


@pytest.fixture
def three(cluster: QuorumCluster) -> QuorumCluster:
    """All of them whole."""
    cluster.wait_healthy()
    return cluster


@pytest.fixture
def managers(three: QuorumCluster) -> Iterator[QuorumCluster]:
    """The tasks that run before the test run after it, the same processes."""
    before = three.nodes[0].wait_running(three.service, TASKS)
    yield three
    three.wait_healthy()
    wait(lambda: three.nodes[0].running(three.service) == before, "the very same tasks")

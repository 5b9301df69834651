"""Tests for the etcd command line."""

import pytest

from swarmd.config import NodeConfig
from workers.etcd.command import raft_timeouts


@pytest.mark.parametrize(
    ("heartbeat", "election", "milliseconds"),
    [
        (0.1, 0.6, (100, 600)),
        (1, 3, (1_000, 5_000)),
        (1e-9, 1e-8, (10, 50)),
        (10, 60, (10_000, 50_000)),
        (3_600, 3_601, (10_000, 50_000)),
    ],
)
def test_raft_timeouts_are_clamped_to_etcd_limits(
    heartbeat: float, election: float, milliseconds: tuple[int, int]
) -> None:
    assert milliseconds == raft_timeouts(
        NodeConfig(heartbeat_tick=heartbeat, election_tick=election)
    )

"""Tests for the defragmentation and compaction thresholds."""

import pytest

from swarmd.store.quota import QuotaUsage
from workers.manager.quorum.maintenance import should_compact, should_defragment

MIB = 1 << 20
QUOTA = 1_000 * MIB


@pytest.mark.parametrize(
    ("size", "used", "is_leader", "expected"),
    [
        (60, 1, False, False),  # too small to matter
        (200, 110, False, False),
        (200, 90, False, True),
        (200, 90, True, False),  # followers go first
        (200, 70, True, True),
        (1_010, 900, False, True),  # the threshold is lower above the quota
        (1_010, 950, False, False),
    ],
)
def test_should_defragment(size: int, used: int, is_leader: bool, expected: bool):
    assert expected == should_defragment(size * MIB, used * MIB, QUOTA, is_leader=is_leader)


@pytest.mark.parametrize(
    ("used", "baseline", "has_writes", "expected"),
    [
        (700, 0, True, False),  # far below the quota
        (760, 0, True, True),
        (760, 755, True, False),  # little growth since the last compaction
        (766, 755, True, True),
        (910, 910, True, True),  # near the quota, any write counts
        (910, 910, False, False),
    ],
)
def test_should_compact(used: int, baseline: int, has_writes: bool, expected: bool):
    assert expected == should_compact(
        QuotaUsage(quota=QUOTA).with_used(used * MIB), baseline * MIB, has_writes=has_writes
    )

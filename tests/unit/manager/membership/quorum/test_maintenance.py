"""Tests for quota measurement and for the defragmentation and compaction thresholds."""

import asyncio
from random import Random

import pytest

from swarmd.api.protos import etcd_pb2 as etcd
from swarmd.store import Store
from swarmd.store.memory import MemoryBackend
from swarmd.store.quota import QuotaUsage
from tests.fakes.clock import FakeClock
from tests.support.objects import builders
from tests.support.objects.store_helpers import add
from workers.manager.membership.quorum.maintenance import (
    EtcdMaintenance,
    should_compact,
    should_defragment,
)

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


class FixedSizeClient:
    """An etcd client that reports a size set by the test, as etcd does between its disk commits."""

    size = 0

    async def status(self) -> etcd.StatusResponse:
        return etcd.StatusResponse(dbSize=self.size, dbSizeInUse=self.size)


async def test_usage_includes_writes_that_etcd_has_not_counted_yet():
    clock, client = FakeClock(), FixedSizeClient()

    async def usage_after_poll() -> int:
        clock.advance(seconds=2)
        await clock.wait_sleepers()
        return store.quota_usage.used

    async with Store(MemoryBackend(), clock) as store:
        task = asyncio.create_task(EtcdMaintenance(store, client, QUOTA, clock, Random(0)).run())
        await clock.wait_sleepers()
        await add(store, builders.config(data=bytes(400_000)))
        assert 400_000 < await usage_after_poll() < 401_000
        client.size = 410_000
        assert 400_000 < await usage_after_poll() <= 410_000
        assert 410_000 == await usage_after_poll()
        client.size = 5_000  # after a compaction
        assert 5_000 == await usage_after_poll()
        task.cancel()
        await asyncio.wait([task])

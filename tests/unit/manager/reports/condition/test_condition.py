"""Tests for the Condition service."""

from collections.abc import AsyncIterator

import pytest

from swarmd import api
from swarmd.api import times
from swarmd.api.protos.backup_pb2 import TakeBackupRequest
from swarmd.api.protos.condition_pb2 import GetConditionRequest, GetConditionResponse
from swarmd.rules.scheduling.vitals import Vitals
from swarmd.rules.settings import kinds
from swarmd.store import MemoryBackend, Store
from tests.fakes.clock import FakeClock
from tests.support.objects import builders
from tests.unit.manager.dispatcher.agents import Context
from workers.manager.features.backup import BackupApi
from workers.manager.membership.lag import Lag
from workers.manager.reports.condition.server import ConditionApi


@pytest.fixture
async def store() -> AsyncIterator[Store]:
    async with Store(MemoryBackend(), FakeClock()) as store:

        def populate(tx):
            tx.clusters.create(builders.cluster())
            for name in ("one", "two"):
                node = builders.node(name, id=name, role=api.NodeRole.MANAGER)
                kinds.describe(node.description)
                tx.nodes.create(node)

        await store.update(populate)
        yield store


async def get_condition(store: Store, *node_ids: str) -> GetConditionResponse:
    vitals, lags = {"one": Vitals(40, 1 << 30, 0, 1_800_000_000)}, {"two": Lag(seconds=12.0)}
    condition = ConditionApi(store, FakeClock(), lambda: vitals, lambda: lags)
    return await condition.GetCondition(GetConditionRequest(node_ids=node_ids), None)


async def test_reports_resource_usage_and_replication_lag(store):
    first, second = (await get_condition(store)).nodes
    assert (40, 1 << 30) == (first.use.cpu_percent, first.use.memory_bytes)
    assert 1_800_000_000 == first.certificate_ends_at.seconds
    assert not first.HasField("lag_seconds")
    assert not second.HasField("use")
    assert 12 == second.lag_seconds
    assert ["two"] == [node.node_id for node in (await get_condition(store, "two")).nodes]


async def test_duplicate_hostnames_fall_back_to_node_id(store):
    def rename(tx):
        second = tx.nodes.copy("two")
        second.description.hostname = "one"
        tx.nodes.update(second)

    await store.update(rename)
    messages = [warning.sentence for warning in (await get_condition(store)).warnings]
    assert any(message.startswith("manager two is 12 s behind") for message in messages)


async def test_only_completed_backup_is_recorded(store):
    backup, clock = BackupApi(store, FakeClock()), FakeClock()
    aborted = backup.Take(TakeBackupRequest(), Context("one"))
    await anext(aborted)
    await aborted.aclose()
    assert not (await get_condition(store)).HasField("last_backup_at")
    for _ in range(2):
        async for _ in backup.Take(TakeBackupRequest(), Context("one")):
            pass
        assert clock.now() == times.seconds((await get_condition(store)).last_backup_at)

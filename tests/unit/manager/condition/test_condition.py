"""What the leader tells of nodes and managers, of backups and certificates."""

from collections.abc import AsyncIterator

import pytest

from swarmd import api
from swarmd.api import kinds, times
from swarmd.api.protos.backup_pb2 import TakeBackupRequest
from swarmd.api.protos.condition_pb2 import GetConditionRequest, GetConditionResponse
from swarmd.api.vitals import Vitals
from swarmd.store import MemoryBackend, Store
from tests.fakes.clock import FakeClock
from tests.support import builders
from tests.unit.manager.dispatcher.agents import Context
from workers.manager.apis.backup import BackupApi
from workers.manager.condition.server import ConditionApi
from workers.manager.monitoring.lag import Lag


@pytest.fixture
async def store() -> AsyncIterator[Store]:
    async with Store(MemoryBackend(), FakeClock()) as store:

        def begin(tx):
            tx.clusters.create(builders.cluster())
            for name in ("one", "two"):
                node = builders.node(name, id=name, role=api.NodeRole.MANAGER)
                kinds.describe(node.description)
                tx.nodes.create(node)

        await store.update(begin)
        yield store


async def ask(store: Store, *node_ids: str) -> GetConditionResponse:
    vitals, lags = {"one": Vitals(40, 1 << 30, 0, 1_800_000_000)}, {"two": Lag(seconds=12.0)}
    condition = ConditionApi(store, FakeClock(), lambda: vitals, lambda: lags)
    return await condition.GetCondition(GetConditionRequest(node_ids=node_ids), None)


async def test_it_tells_what_nodes_use_and_how_far_managers_are_behind(store):
    one, two = (await ask(store)).nodes
    assert (40, 1 << 30) == (one.use.cpu_percent, one.use.memory_bytes)
    assert 1_800_000_000 == one.certificate_ends_at.seconds
    assert not one.HasField("lag_seconds")
    assert not two.HasField("use")
    assert 12 == two.lag_seconds
    assert ["two"] == [each.node_id for each in (await ask(store, "two")).nodes]


async def test_hosts_of_one_name_are_told_apart(store):
    def rename(tx):
        two = tx.nodes.copy("two")
        two.description.hostname = "one"
        tx.nodes.update(two)

    await store.update(rename)
    sentences = [one.sentence for one in (await ask(store)).warnings]
    assert any(one.startswith("manager two is 12 s behind") for one in sentences)


async def test_a_backup_counts_once_it_was_read_to_its_end(store):
    backup, clock = BackupApi(store, FakeClock()), FakeClock()
    cut_short = backup.Take(TakeBackupRequest(), Context("one"))
    await anext(cut_short)
    await cut_short.aclose()
    assert not (await ask(store)).HasField("last_backup_at")
    for _ in range(2):
        async for _ in backup.Take(TakeBackupRequest(), Context("one")):
            pass
        assert clock.now() == times.seconds((await ask(store)).last_backup_at)

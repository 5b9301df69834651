"""A deployer uses, renames and deletes only the data of its own stacks."""

import pytest

from swarmd.api.protos.data_pb2 import MoveDataRequest, RemoveDataRequest, ReplicaData
from swarmd.store import MemoryBackend, Store
from tests.fakes.clock import FakeClock
from tests.support.objects.store_helpers import add
from tests.unit.manager.control.access.specs import create, grant, refusal, service


@pytest.fixture
async def store():
    async with Store(MemoryBackend(), FakeClock()) as store:
        await add(
            store,
            grant(),
            service("shop_root", sandbox="", data_name="shop_keys"),
            service("shop_link", sandbox="", data_name="blog_db"),
        )
        stacks = {"shop_db.1": "shop", "shop_eu_db.1": "shop_eu", "shop_alone.1": ""}
        records = [ReplicaData(id=name, stack=stack) for name, stack in stacks.items()]
        await store.update(lambda tx: list(map(tx.data.create, records)))
        yield store


@pytest.mark.parametrize(
    "name", ["shop_db", "shop_keys", "shop_eu_db", "shop_alone", "blog_db", "db"]
)
async def test_each_way_to_reach_a_directory(store, name):
    def rename(old, new):
        request = MoveDataRequest(mode="RENAME", replica=f"{old}.1", new_name=f"{new}.1")
        return refusal(store, "Data.MoveData", request)

    refusals = [
        create(store, service(data_name=name)),
        create(store, service(data_from=name)),
        create(store, service(name, data_directory="true")),
        refusal(store, "Data.RemoveData", RemoveDataRequest(replica=f"{name}.1")),
        rename(name, "shop_new"),
        rename("shop_new", name),
    ]

    assert list(map(bool, refusals)) == [name != "shop_db"] * 6, refusals


async def test_other_data_is_not_reachable_through_a_service_or_a_move(store):
    assert "blog_db" in create(store, service(data_from="shop_link"))
    assert "admin" in refusal(store, "Data.MoveData", MoveDataRequest(replica="shop_db.1"))

"""What the leader concludes from the stamps that nodes report."""

import pytest

from swarmd.api.protos.data_pb2 import DataMove
from swarmd.errors import FailedPreconditionError
from tests.unit.manager.features.data.cluster import (
    add_host,
    begin,
    database,
    pending_error,
    report,
    running_on_b,
    step,
)
from workers.manager.features.data import inventory, move_steps


@pytest.fixture
async def db(cluster):
    db = await running_on_b(cluster)
    await report(cluster, "b", generation=5)
    return db


async def restore(cluster, node_id):
    await cluster.change(cluster.node(node_id), lambda node: setattr(node, "unreported_since", 1))


async def test_only_a_later_generation_of_the_same_data_stops_the_replica(cluster, db):
    for stamp in ({"generation": 4}, {"generation": 5}, {"generation": 6, "id": "other"}):
        await report(cluster, "c", **stamp)
        assert cluster.locations(db) == ["b"]

    await report(cluster, "c", generation=6)

    assert "outdated on b; the newest copy is on c;" in await pending_error(cluster, db)
    with pytest.raises(FailedPreconditionError, match="--allow-stale"):
        await begin(cluster, "b", DataMove.NO_COPY)


async def test_copy_on_a_removed_node_is_not_offered(cluster, db):
    await report(cluster, "c", generation=4)
    for node_id in "cb":
        await cluster.delete(cluster.node(node_id))
    await cluster.advance(60)
    error = await pending_error(cluster, db)
    assert ("--empty" in error, "on c" in error) == (True, False), error


@pytest.mark.parametrize(
    ("stamp", "expected"),
    [
        ({"generation": 5}, "new"),
        ({"id": "restored", "used_at": 0}, "new"),
        ({"generation": 4}, ""),
        ({"generation": 5, "used_at": 99}, ""),
        ({"id": "other"}, ""),
    ],
)
async def test_new_host_takes_over_only_with_current_data(cluster, db, stamp, expected):
    await cluster.delete(cluster.node("b"))
    await add_host(cluster, "new", "b")

    await report(cluster, "new", **stamp)
    await cluster.advance(60)

    assert [task.node_id for task in cluster.desired(db)] == [expected]


async def test_known_data_waits_only_for_reachable_nodes_after_a_restore(cluster, db):
    await restore(cluster, "c")
    await cluster.crash(db)
    assert "c to report its data" in await pending_error(cluster, db)

    await cluster.set_node("c", state="DOWN")

    assert cluster.locations(db) == ["b"]


async def test_first_start_waits_for_all_nodes_after_a_restore(cluster):
    await restore(cluster, "c")
    await cluster.set_node("c", state="DOWN")
    db = await cluster.deploy(database())
    assert "may be on c (down since the restore)" in await pending_error(cluster, db)

    await begin(cluster, "a", DataMove.EMPTY)
    await step(cluster, move_steps.switch)

    assert cluster.locations(db) == ["a"]


async def replace_host(cluster, old, new, hostname="b"):
    await cluster.delete(cluster.node(old))
    await add_host(cluster, new, hostname)


async def move(cluster, node_id, mode):
    await begin(cluster, node_id, mode)
    await step(cluster, move_steps.switch)
    await report(cluster, node_id, generation=9, first=False)
    await cluster.advance(60)
    await step(cluster, move_steps.finish)


def states(cluster):
    tx = cluster.store.view()
    record = tx.data.get("db.1")
    return {c.node_id: inventory.describe(tx, record, c).state for c in inventory.copies(record)}


@pytest.mark.parametrize("mode", [DataMove.EMPTY, DataMove.NO_COPY])
@pytest.mark.parametrize("is_restored", [False, True])
async def test_host_with_a_reused_name_rejoins_with_its_data(cluster, db, mode, is_restored):
    await replace_host(cluster, "b", "b2")
    await move(cluster, "b2", mode)

    for old, new in (("b2", "b3"), ("b3", "b4")):
        await replace_host(cluster, old, new)
        stamp = {"id": new, "used_at": 0} if is_restored else {"generation": 9}
        await report(cluster, new, **stamp)
        await cluster.advance(60)

        assert (cluster.locations(db), states(cluster)) == ([new], {new: "current"})


@pytest.mark.parametrize("hostname", ["b", "c"])
async def test_moved_data_is_found_under_the_name_of_either_end(cluster, db, hostname):
    await move(cluster, "c", DataMove.COPY)
    await cluster.delete(cluster.node("b"))

    for old, new in (("c", "c2"), ("c2", "c3")):
        await replace_host(cluster, old, new, hostname)
        await report(cluster, new, generation=9)
        await cluster.advance(60)

        assert cluster.locations(db) == [new]


async def test_dead_host_that_returns_under_the_reused_name_is_stale(cluster, db):
    await replace_host(cluster, "b", "b2")
    await move(cluster, "b2", DataMove.EMPTY)
    await replace_host(cluster, "b2", "returned")

    await report(cluster, "returned", generation=5, used_at=999)

    assert states(cluster) == {"b2": "current", "returned": "stale"}
    assert inventory.find_removable(cluster.store.view(), "db.1", "returned")


async def test_host_that_returns_after_its_clone_took_over_is_stale(cluster, db):
    await replace_host(cluster, "b", "clone", "clone")
    await report(cluster, "clone", generation=5)
    await add_host(cluster, "returned", "b")

    await report(cluster, "returned", generation=5, used_at=999)

    assert states(cluster) == {"clone": "current", "returned": "stale"}
    assert inventory.find_removable(cluster.store.view(), "db.1", "returned")


@pytest.mark.parametrize("stale", [False, True])
async def test_copy_of_a_lost_home_is_deleted_only_after_the_home(cluster, db, stale):
    await report(cluster, "c", generation=5, stale=stale)
    await cluster.delete(db)
    await cluster.advance(60)
    await cluster.delete(cluster.node("b"))

    with pytest.raises(FailedPreconditionError, match="may be the only one"):
        inventory.find_removable(cluster.store.view(), "db.1", "c")

    await cluster.store.update(lambda tx: inventory.forget(tx, "db.1", "b"))
    assert inventory.find_removable(cluster.store.view(), "db.1", "c")

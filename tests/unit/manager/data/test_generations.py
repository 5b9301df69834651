"""What the leader concludes from the stamps that nodes report."""

import pytest

from swarmd.api.protos.data_pb2 import DataMove
from swarmd.errors import FailedPreconditionError
from tests.unit.manager.data.cluster import (
    add_host,
    begin,
    database,
    pending_error,
    report,
    running_on_b,
    step,
)
from workers.manager.data import move_steps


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

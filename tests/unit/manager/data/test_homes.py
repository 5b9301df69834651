"""Where a replica starts, given the directories that nodes have reported."""

from random import Random

import pytest

from swarmd.api import tasks
from swarmd.api.protos.data_pb2 import DataMove, MoveDataRequest, ReportDataRequest
from swarmd.errors import FailedPreconditionError, InvalidArgumentError, NotFoundError
from tests.unit.manager.orchestrators.scheduled_cluster import ScheduledCluster, job, service
from workers.manager.data import inventory, move_steps
from workers.manager.placement import data_homes


@pytest.fixture
async def cluster():
    async with ScheduledCluster() as cluster:
        await cluster.add_nodes("a", "b", "c")
        await cluster.start_leader()
        yield cluster


def database(**fields):
    return service("db", labels={"swarmd.data-directory": "true"}, **fields)


async def write(cluster, function, *args, **kwargs):
    rng = Random(f"write {cluster.store.version}")
    await cluster.store.update(
        lambda tx: function(tx, *args, clock=cluster.clock, rng=rng, **kwargs)
    )
    await cluster.settle()


async def report(cluster, node_id, *, stale=False, first=True, present=True):
    request = ReportDataRequest(directories={"db.1": stale} if present else {}, is_first=first)
    await write(cluster, inventory.apply_report, "db.1", node_id=node_id, report=request)


async def running_on_b(cluster, **fields):
    await report(cluster, "b")
    db = await cluster.deploy(database(**fields))
    assert cluster.locations(db) == ["b"]
    return db


async def add_host(cluster, node_id, hostname):
    await cluster.add_nodes(node_id)
    await cluster.change(
        cluster.node(node_id), lambda n: setattr(n.description, "hostname", hostname)
    )


async def pending_error(cluster, db):
    await cluster.advance(60)
    (task,) = cluster.desired(db)
    assert not task.node_id
    return task.status.err


async def step(cluster, function):
    def change(tx, clock, rng):
        function(tx, record := data_homes.edit(tx, "db.1"), clock, rng)
        data_homes.save(tx, record)

    await write(cluster, change)


async def begin(cluster, node_id, mode=DataMove.COPY, replica="db.1"):
    request = MoveDataRequest(replica=replica, node_id=node_id, mode=mode)
    await write(cluster, move_steps.begin, request)


async def test_new_replica_waits_until_only_one_node_has_data(cluster):
    await report(cluster, "b")
    await report(cluster, "c")
    db = await cluster.deploy(database())
    assert "may be on b or c" in await pending_error(cluster, db)

    await report(cluster, "b", present=False)

    assert cluster.locations(db) == ["c"]


async def test_stale_copy_is_neither_used_nor_ignored(cluster):
    await report(cluster, "b", stale=True)
    assert "may be on b;" in await pending_error(cluster, await cluster.deploy(database()))


async def test_replica_does_not_restart_empty_while_another_node_has_data(cluster):
    db = await running_on_b(cluster)
    await report(cluster, "c")
    await report(cluster, "b", present=False)

    await cluster.crash(db)

    assert "may be on c;" in await pending_error(cluster, db)


@pytest.mark.parametrize(
    ("old_node", "hostname", "details", "expected"),
    [
        ("removed", "b", {}, "new"),
        ("removed", "other", {}, "new"),
        ("DOWN", "b", {}, "new"),
        ("DOWN", "other", {}, "b"),
        ("READY", "b", {}, "b"),
        ("removed", "b", {"first": False}, ""),
        ("removed", "b", {"stale": True}, ""),
        ("removed", "c", {}, ""),
    ],
)
async def test_only_a_host_that_arrives_with_the_data_takes_over(
    cluster, old_node, hostname, details, expected
):
    db = await running_on_b(cluster)
    await report(cluster, "c")  # an older copy
    if old_node == "removed":
        await cluster.delete(cluster.node("b"))
    else:
        await cluster.set_node("b", state=old_node)
    await add_host(cluster, "new", hostname)

    await report(cluster, "new", **details)
    await report(cluster, "c")
    await cluster.advance(60)

    assert [task.node_id for task in cluster.desired(db)] == [expected]


async def test_nothing_uses_the_directory_between_the_stop_and_the_switch(cluster):
    db = await running_on_b(cluster)
    await begin(cluster, "c")
    await step(cluster, move_steps.stop)
    backup = await cluster.deploy(job("backup", labels={"swarmd.data-from": "db"}))
    await cluster.update(db, lambda spec: setattr(spec.task, "force_update", 1))
    await cluster.start_leader()

    assert await pending_error(cluster, db) == "waiting for the data of db.1 to move to c"
    assert not any(map(tasks.is_assigned, cluster.store.view().tasks.find()))
    with pytest.raises(FailedPreconditionError, match="being moved"):
        await begin(cluster, "a")
    with pytest.raises(FailedPreconditionError, match="being moved"):
        inventory.find_removable(cluster.store.view(), "db.1", "b")

    await step(cluster, move_steps.switch)
    await cluster.start_leader()
    assert cluster.locations(db) == [task.node_id for task in cluster.tasks(backup)] == ["c"]


async def test_move_does_not_interrupt_a_backup(cluster):
    await running_on_b(cluster)
    await cluster.deploy(job("backup", labels={"swarmd.data-from": "db"}))
    await begin(cluster, "c")

    with pytest.raises(FailedPreconditionError, match=r"task backup\..* uses the data"):
        await step(cluster, move_steps.stop)


async def test_job_waits_for_a_container_to_start(cluster):
    backup = await cluster.deploy(job("backup", image="restic", labels={"swarmd.data-from": "db"}))
    assert "db.1, which has not started" in cluster.tasks(backup)[0].status.err

    await cluster.deploy(service("db", image="redis", placement={"constraints": ["node.id==c"]}))

    assert cluster.tasks(backup)[0].node_id == "c"


async def test_impossible_moves_are_refused(cluster):
    await running_on_b(cluster, placement={"constraints": ["node.id!=a"]})
    with pytest.raises(FailedPreconditionError, match="constraints"):
        await begin(cluster, "a")
    with pytest.raises(NotFoundError, match=r"db\.2"):
        await begin(cluster, "c", DataMove.EMPTY, "db.2")
    await cluster.set_node("b", state="DOWN")
    with pytest.raises(FailedPreconditionError, match="--no-copy"):
        await begin(cluster, "c")
    await cluster.set_node("c", availability="DRAIN")
    with pytest.raises(FailedPreconditionError, match="c cannot run tasks"):
        await begin(cluster, "c", DataMove.NO_COPY)


async def test_ambiguous_hostname_deletes_nothing(cluster):
    await add_host(cluster, "twin", "b")
    await report(cluster, "b")
    await report(cluster, "twin")

    with pytest.raises(InvalidArgumentError, match="several nodes"):
        inventory.find_removable(cluster.store.view(), "db.1", "b")


async def test_orphan_that_was_deleted_by_hand_is_forgotten(cluster):
    await cluster.delete(await running_on_b(cluster))

    await report(cluster, "b", present=False)

    assert not cluster.store.view().data.find()

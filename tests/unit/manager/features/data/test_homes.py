"""Where a replica starts, given the directories that nodes have reported."""

import pytest

from swarmd.api import tasks
from swarmd.api.protos.data_pb2 import DataMove
from swarmd.api.protos.explain_pb2 import ExplainServiceRequest
from swarmd.errors import FailedPreconditionError, InvalidArgumentError, NotFoundError
from tests.unit.manager.features.data.cluster import (
    add_host,
    begin,
    database,
    pending_error,
    report,
    running_on_b,
    step,
)
from tests.unit.manager.orchestrators.scheduled_cluster import job, service
from workers.manager.features.data import inventory, move_steps
from workers.manager.scheduler.explain_api import ExplainApi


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


async def test_orphan_that_has_vanished_is_not_created_again(cluster):
    await cluster.delete(await running_on_b(cluster))

    await report(cluster, "b", present=False)

    assert "is missing on b" in await pending_error(cluster, await cluster.deploy(database()))


async def test_host_that_rejoins_during_a_move_keeps_its_replica(cluster):
    db = await running_on_b(cluster)
    await begin(cluster, "c")
    await cluster.delete(cluster.node("b"))
    await add_host(cluster, "new", "b")

    await report(cluster, "new")
    await cluster.advance(60)

    assert cluster.locations(db) == ["new"]


async def test_job_on_a_lost_node_does_not_take_its_data_back(cluster):
    await report(cluster, "b")
    db = await cluster.deploy(
        job(
            "db",
            total=2,
            concurrent=2,
            labels={"swarmd.data-directory": "true", "swarmd.node-loss": "never"},
        )
    )
    await cluster.set_node("b", state="DOWN")
    await begin(cluster, "c", DataMove.NO_COPY)
    await step(cluster, move_steps.switch)

    await cluster.start_leader()

    tx = cluster.store.view()
    assert tx.data.get("db.1").home.node_id == tx.pins.get(f"{db.id}-1").node_id == "c"


async def test_deletion_does_not_release_a_replica_that_was_deployed_meanwhile(cluster):
    db = await running_on_b(cluster)

    await cluster.store.update(lambda tx: inventory.forget(tx, "db.1", "b"))
    await cluster.delete(db)

    assert cluster.locations(await cluster.deploy(database())) == ["b"]


@pytest.mark.parametrize("cause", ["two copies", "drained", "moving"])
async def test_explanation_offers_no_node_without_the_data(cluster, cause):
    await report(cluster, "b")
    if cause == "two copies":
        await report(cluster, "c")
    elif cause == "drained":
        await cluster.set_node("b", availability="DRAIN")
    db = await cluster.deploy(database())
    if cause == "moving":
        await begin(cluster, "c")
        await step(cluster, move_steps.stop)
    error, request = await pending_error(cluster, db), ExplainServiceRequest(service_id=db.id)

    (waiting,) = (await ExplainApi(cluster.store).ExplainService(request, None)).waiting

    assert (waiting.fitting_count, waiting.reason) == (0, error)

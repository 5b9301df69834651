"""How a move ends if the service or the nodes change while it is active."""

from random import Random

import pytest

from swarmd.api.protos.data_pb2 import (
    DataCall,
    DataDirectory,
    DataMove,
)
from swarmd.common.concurrency import background
from swarmd.errors import (
    UnavailableError,
)
from tests.unit.manager.features.data.cluster import (
    add_host,
    begin,
    database,
    pending_error,
    report,
    running_on_b,
    step,
)
from tests.unit.manager.orchestrators.cluster import State
from tests.unit.manager.orchestrators.scheduled_cluster import (
    config,
    policy,
    service,
    version,
)
from workers.manager.features.data import move_steps
from workers.manager.features.data.mover import DataMover


class Nodes:
    """A `NodeClient` whose copies take no time."""

    def __init__(self):
        self.stale = set()
        self.error = None

    async def call(self, node_id, request):
        if request.action == DataCall.MARK_STALE:
            self.stale.add(node_id)
        return DataDirectory()

    async def copy(self, *_):
        if self.error:
            raise self.error


def moving(cluster, nodes=None):
    return background(DataMover(cluster.store, nodes or Nodes(), cluster.clock, Random("m")).run())


def record(cluster):
    return cluster.store.view().data.get("db.1")


async def switch_to_c(cluster):
    await begin(cluster, "c")
    await step(cluster, move_steps.stop)
    await step(cluster, move_steps.switch)


async def test_replica_stays_if_a_replaced_task_has_run_on_the_target(cluster):
    db = await running_on_b(cluster)
    await cluster.behave(c=State.STARTING)
    await switch_to_c(cluster)
    await cluster.behave(c=State.PREPARING)
    await cluster.update(db, version("v2"))
    await cluster.advance(10)
    await cluster.behave(v2=State.REJECTED, c=State.PREPARING)

    await step(cluster, move_steps.finish)

    assert record(cluster).home.node_id == "c"


async def test_replica_does_not_return_while_the_target_may_be_starting_it(cluster):
    db = await running_on_b(cluster, restart=policy(delay=0))
    await cluster.behave(c=State.PREPARING)
    await switch_to_c(cluster)
    await cluster.report(cluster.desired(db)[0], State.REJECTED)
    await cluster.advance(5)

    async with moving(cluster):
        await cluster.settle()
        assert record(cluster).home.node_id == "c"
        await cluster.behave()

    assert record(cluster).move.state == DataMove.SUCCEEDED


async def test_move_ends_if_the_replica_waits_for_a_dependency(cluster):
    await report(cluster, "b")
    db, nodes = database(), Nodes()
    db.spec.annotations.labels["swarmd.depends-on"] = "vault"
    await cluster.behave(vault=State.PREPARING)
    await cluster.deploy(service("vault"), db)

    async with moving(cluster, nodes):
        await begin(cluster, "c")
        await cluster.advance(60)

    assert "still waits to start" in record(cluster).move.error
    assert (record(cluster).home.node_id, nodes.stale) == ("c", {"b"})


async def test_copy_of_a_failed_move_becomes_stale(cluster):
    db, nodes = await running_on_b(cluster), Nodes()
    nodes.error = UnavailableError("the response was lost")

    async with moving(cluster, nodes):
        await begin(cluster, "c")

    assert (cluster.locations(db), nodes.stale) == (["b"], {"c"})


async def test_copy_of_a_failed_move_does_not_take_over_after_a_rejoin(cluster):
    db = await running_on_b(cluster)
    await begin(cluster, "c")
    await step(cluster, move_steps.stop)
    await cluster.delete(cluster.node("c"))
    async with moving(cluster):
        await cluster.settle()
    await cluster.delete(cluster.node("b"))
    await add_host(cluster, "new", "c")

    await report(cluster, "new")

    assert "b (removed)" in await pending_error(cluster, db)


@pytest.mark.parametrize("order", ["STOP_FIRST", "START_FIRST"])
@pytest.mark.parametrize("state", [State.PREPARING, State.REJECTED], ids=["active", "paused"])
async def test_move_during_an_update_leaves_one_task_on_the_target(cluster, order, state):
    db = await running_on_b(cluster, update=config(order))
    await cluster.behave(v2=state)
    await cluster.update(db, version("v2"))

    async with moving(cluster):
        await begin(cluster, "c")
        await cluster.behave()
        await cluster.advance(60)

    assert (record(cluster).move.state, cluster.locations(db)) == (DataMove.SUCCEEDED, ["c"])
    assert cluster.versions(db) == ["v1" if state == State.REJECTED else "v2"]


@pytest.mark.parametrize("change", ["removal", "scale-down"])
async def test_move_succeeds_if_the_replica_is_no_longer_wanted(cluster, change):
    db = await running_on_b(cluster)
    await cluster.behave(c=State.PREPARING)

    async with moving(cluster):
        await begin(cluster, "c")
        if change == "removal":
            await cluster.delete(cluster.get(db))
        else:
            await cluster.update(db, lambda spec: setattr(spec.replicated, "replicas", 0))

    assert (record(cluster).move.state, record(cluster).home.node_id) == (DataMove.SUCCEEDED, "c")


async def test_replica_moves_from_a_drained_node(cluster):
    db = await running_on_b(cluster)
    await cluster.set_node("b", availability="DRAIN")
    await pending_error(cluster, db)

    async with moving(cluster):
        await begin(cluster, "c")

    assert (record(cluster).move.state, cluster.locations(db)) == (DataMove.SUCCEEDED, ["c"])


async def test_replica_returns_if_the_target_is_drained_during_the_copy(cluster):
    db = await running_on_b(cluster)
    await begin(cluster, "c")
    await step(cluster, move_steps.stop)
    await cluster.set_node("c", availability="DRAIN")
    await step(cluster, move_steps.switch)

    await step(cluster, move_steps.finish)

    assert (record(cluster).move.state, cluster.locations(db)) == (DataMove.FAILED, ["b"])


async def test_move_ends_if_the_service_no_longer_has_a_data_directory(cluster):
    db = await running_on_b(cluster)
    await begin(cluster, "c")
    await step(cluster, move_steps.stop)
    await cluster.update(db, lambda spec: (spec.annotations.labels.clear(), version("v2")(spec)))
    await cluster.advance(10)
    assert cluster.locations(db) == ["b"]
    await step(cluster, move_steps.switch)

    await step(cluster, move_steps.finish)

    assert record(cluster).move.state == DataMove.SUCCEEDED

"""A replica keeps its share of a full node from the end of one task until the next is assigned."""

import pytest

from swarmd import api
from swarmd.api import tasks
from swarmd.rules.scheduling import resources
from tests.support.objects import store_helpers
from tests.unit.manager.orchestrators.cluster import State
from tests.unit.manager.orchestrators.scheduled_cluster import job, policy, service, version
from tests.unit.manager.scheduler.cluster import reserving
from workers.manager.scheduler.explain_api import Snapshot, explain_task

CPU = 10**9
DEMANDS = {
    "cpu": {"nano_cpus": CPU},
    "memory": {"memory_bytes": 1 << 30},
    "generic": {"generic": [resources.discrete("gpu", 1)]},
}
SHOPS = {
    "host": service,
    "container": lambda name, **fields: service(name, image="nginx", **fields),
    "global": lambda name, **fields: service(name, replicas=None, **fields),
    "job": job,
}
NodeState = api.NodeStatus.State


async def resize(cluster, cpus):
    offered = api.Resources(
        nano_cpus=int(cpus * CPU), memory_bytes=1 << 30, generic=[resources.named("gpu", "one")]
    )
    await cluster.change(
        cluster.node("a"), lambda node: node.description.resources.CopyFrom(offered)
    )


async def fill(cluster, kind="host", demand="cpu", rival=None, **fields):
    """Return a service that fills the node, and one that waits. A global task is placed first."""
    await resize(cluster, 1)
    shop = await cluster.deploy(SHOPS[kind]("shop", **reserving(**DEMANDS[demand]), **fields))
    blog = await cluster.deploy(service("blog", replicas=rival, **reserving(**DEMANDS[demand])))
    assert ["shop"] == running(cluster)
    return shop, blog


def running(cluster):
    found = filter(tasks.is_running, cluster.store.view().tasks.find())
    return sorted(task.service_annotations.name for task in found)


@pytest.mark.parametrize("rival", [1, None])
@pytest.mark.parametrize("demand", DEMANDS)
@pytest.mark.parametrize("kind", SHOPS)
async def test_crashed_replica_is_restarted_before_a_waiting_task(cluster, kind, demand, rival):
    shop, _ = await fill(cluster, kind, demand, rival, restart=policy(delay=30))
    for _ in range(3):
        await cluster.crash(shop)
        assert [] == running(cluster)
        await cluster.advance(300)
        assert ["shop"] == running(cluster)


@pytest.mark.parametrize("kind", SHOPS)
async def test_new_leader_restores_the_reservation(cluster, kind):
    shop, _ = await fill(cluster, kind)
    await cluster.stop()
    await cluster.crash(shop)
    await cluster.start_leader()
    await cluster.advance(60)
    assert ["shop"] == running(cluster)


@pytest.mark.parametrize("state", [NodeState.UNKNOWN, NodeState.DOWN])
@pytest.mark.parametrize("kind", ["host", "container", "global"])
async def test_reservation_lasts_until_the_node_returns(cluster, kind, state):
    shop, _ = await fill(cluster, kind)
    await cluster.set_node("a", state=state)
    await cluster.change(
        cluster.running(shop)[0], lambda task: tasks.mark_stopped_by_shutdown(task.status, task.id)
    )
    await cluster.start_leader()
    await cluster.set_node("a", state=NodeState.READY)
    await cluster.advance(60)
    assert ["shop"] == running(cluster)


async def test_reservation_lasts_while_rejected_tasks_back_off(cluster):
    _, blog = await fill(cluster, restart=policy(delay=30))
    await cluster.behave(shop=State.REJECTED)
    await cluster.advance(1000)
    await cluster.start_leader()
    assert [] == running(cluster)
    snapshot = Snapshot.capture(cluster.store.view())
    assert "insufficient resources" in explain_task(snapshot, cluster.desired(blog)[0], 1).reason
    await cluster.behave()
    await cluster.advance(1000)
    assert ["shop"] == running(cluster)


async def test_reservation_outlasts_the_overlap_of_another_update(cluster):
    await resize(cluster, 2)
    other = await cluster.deploy(service("other", **reserving(nano_cpus=CPU)))
    shop = await cluster.deploy(service("shop", **reserving(nano_cpus=CPU)))
    await cluster.deploy(service("blog", replicas=None, **reserving(nano_cpus=CPU)))
    await cluster.behave(v2=State.PREPARING)
    await cluster.update(other, version("v2"))
    await cluster.crash(shop)
    await cluster.behave()
    await cluster.advance(60)
    assert ["other", "shop"] == running(cluster)


async def test_update_that_stops_first_keeps_a_generic_resource(cluster):
    shop, _ = await fill(cluster, demand="generic")
    await cluster.update(shop, version("v2"))
    await cluster.advance(60)
    assert ["v2"] == cluster.versions(shop)


@pytest.mark.parametrize("restart", [policy("NONE"), policy(max_attempts=1)], ids=["none", "once"])
@pytest.mark.parametrize("kind", SHOPS)
async def test_reservation_ends_without_a_restart(cluster, kind, restart):
    shop, _ = await fill(cluster, kind, restart=restart)
    for _ in range(restart.max_attempts + 1):
        await cluster.crash(shop)
        await cluster.advance(60)
    assert ["blog"] == running(cluster)


async def test_completed_job_releases_its_reservation(cluster):
    shop, _ = await fill(cluster, "job")
    await cluster.report(cluster.running(shop)[0], State.COMPLETE)
    assert ["blog"] == running(cluster)


EDITS = {
    "remove": None,
    "scale": lambda spec: setattr(spec.replicated, "replicas", 0),
    "constrain": lambda spec: spec.task.placement.constraints.append("node.id==other"),
    "enlarge": lambda spec: setattr(spec.task.resources.reservations, "nano_cpus", 2 * CPU),
}


@pytest.mark.parametrize(
    ("kind", "edit"),
    [*(("host", name) for name in EDITS), ("global", "remove"), ("global", "constrain")],
)
async def test_reservation_ends_if_the_replica_no_longer_needs_it(cluster, kind, edit):
    shop, _ = await fill(cluster, kind)
    await cluster.set_node("a", availability="PAUSE")
    await cluster.crash(shop)
    await (cluster.update(shop, EDITS[edit]) if EDITS[edit] else cluster.delete(shop))
    await cluster.set_node("a", availability="ACTIVE")
    await cluster.advance(60)
    assert ["blog"] == running(cluster)


async def test_reservation_ends_if_the_node_becomes_too_small(cluster):
    await resize(cluster, 1)
    shop = await cluster.deploy(service("shop", **reserving(nano_cpus=CPU)))
    await cluster.deploy(service("blog", **reserving(nano_cpus=CPU // 2)))
    await cluster.set_node("a", availability="PAUSE")
    await cluster.crash(shop)
    await resize(cluster, 0.5)
    await cluster.set_node("a", availability="ACTIVE")
    assert ["blog"] == running(cluster)


async def test_reservation_ends_if_the_replica_moves(cluster):
    shop, blog = await fill(cluster, "container", rival=1)
    await cluster.update(blog, lambda spec: spec.task.placement.constraints.append("node.id==a"))
    await cluster.set_node("a", availability="PAUSE")
    crashed = await cluster.crash(shop)
    await cluster.store.update(lambda tx: store_helpers.table(tx, crashed).delete(crashed.id))
    await cluster.add_nodes("b")
    await cluster.change(
        cluster.node("b"), lambda node: setattr(node.description.resources, "nano_cpus", CPU)
    )
    await cluster.set_node("a", availability="ACTIVE")
    await cluster.advance(60)
    assert ["b"] == cluster.locations(shop)
    assert ["blog", "shop"] == running(cluster)

"""A replica with local data stays with its node, and waits for it through a short outage."""

from random import Random

import pytest

from swarmd import api
from swarmd.api import tasks
from swarmd.api.conditions import NodeCondition
from swarmd.api.protos.explain_pb2 import ExplainServiceRequest
from swarmd.api.protos.maintenance_pb2 import PlanRequest, RebalanceRequest
from swarmd.api.scheduling import node_problems
from tests.unit.manager.orchestrators.scheduled_cluster import policy, service, version
from workers.manager.maintenance.server import MaintenanceApi
from workers.manager.placement.local_data import WAIT_SECONDS
from workers.manager.scheduler.explain_api import ExplainApi

VOLUME = {"type": "VOLUME", "source": "data"}
NFS = VOLUME | {"volume_options": {"driver_config": {"options": {"type": "nfs"}}}}
BIND = {"type": "BIND", "source": "/srv/db"}
STAYS_BEHIND = "its data (data) stays behind on a"


async def deploy(cluster, mount=VOLUME, image="postgres", **fields):
    """Run a service on node a, and add the node b, which has fewer tasks."""
    db = service("db", image=image, restart=policy(delay=0), **fields)
    db.spec.task.container.mounts.extend([api.Mount(**mount)] if mount else [])
    await cluster.deploy(service(replicas=2, labels={"swarmd.pin": "true"}), db)
    await cluster.add_nodes("b")
    return db


async def stop_docker(cluster, db):
    problem = {node_problems.ProblemKind.CONTAINERS: "unreachable"}
    await cluster.change(
        cluster.node("a"), lambda a: node_problems.describe(a.description, problem)
    )
    await cluster.crash(db)


async def shut_down(cluster, db):
    message = NodeCondition.SHUTTING_DOWN.text()
    await cluster.set_node("a", state="DISCONNECTED", message=message)
    (task,) = cluster.running(db)
    await cluster.change(task, lambda task: tasks.mark_stopped_by_shutdown(task.status, task.id))
    await cluster.set_node("a", state="DOWN", message=NodeCondition.SHUT_DOWN.text())


async def boot_without_docker(cluster, db):
    await shut_down(cluster, db)
    docker = api.PluginDescription(type="Engine", name="docker")
    await cluster.change(cluster.node("a"), lambda a: a.description.engine.plugins.remove(docker))
    await cluster.set_node("a", state="READY")


OUTAGES = pytest.mark.parametrize("outage", [stop_docker, shut_down, boot_without_docker])


@OUTAGES
async def test_replica_waits_and_returns(cluster, outage):
    db, healthy = await deploy(cluster), cluster.node("a").description
    await outage(cluster, db)
    await cluster.start_leader()
    await cluster.advance(WAIT_SECONDS - 1)
    request = ExplainServiceRequest(service_id=db.id)
    (waiting,) = (await ExplainApi(cluster.store).ExplainService(request, None)).waiting
    assert "for up to 5m because its data is there" in waiting.reason
    await cluster.change(cluster.node("a"), lambda a: a.description.CopyFrom(healthy))
    await cluster.set_node("a", state="READY")
    assert ["a"] == cluster.locations(db)


@OUTAGES
@pytest.mark.parametrize("end", ["timeout", "drain", "loss", "removal", "option"])
async def test_wait_ends(cluster, outage, end):
    db = await deploy(cluster)
    await outage(cluster, db)
    assert [] == cluster.locations(db)
    if end == "timeout":
        await cluster.advance(WAIT_SECONDS)
    elif end == "drain":
        await cluster.set_node("a", availability="DRAIN", message=cluster.node("a").status.message)
    elif end == "loss":
        await cluster.set_node("a", state="DOWN")
    elif end == "removal":
        await cluster.store.update(lambda tx: tx.nodes.delete("a"))
    else:
        delay = {"swarmd.node-loss.delay": "0s"}
        await cluster.update(db, lambda spec: spec.annotations.labels.update(delay))
    await cluster.advance(1)
    assert ["b"] == cluster.locations(db)


@pytest.mark.parametrize(
    ("fields", "waits"),
    [
        ({"mount": BIND}, True),
        ({"mount": None, "image": "host", "labels": {"swarmd.state-directory": "db"}}, True),
        ({"mount": None, "image": "host"}, False),
        ({"mount": None}, False),
        ({"mount": BIND | {"readonly": True}}, False),
        ({"mount": NFS}, False),
    ],
)
async def test_only_local_data_is_waited_for(cluster, fields, waits):
    db = await deploy(cluster, **fields)
    await shut_down(cluster, db)
    assert ([] if waits else ["b"]) == cluster.locations(db)


async def test_replica_stays_after_a_crash_and_an_update(cluster):
    db = await deploy(cluster)
    await cluster.crash(db)
    assert ["a"] == cluster.locations(db)
    await cluster.update(db, version("v2"))
    assert (["a"], ["v2"]) == (cluster.locations(db), cluster.versions(db))


async def test_replica_leaves_a_lost_node_and_stays_with_its_new_data(cluster):
    db = await deploy(cluster)
    await cluster.set_node("a", state="DOWN")
    await cluster.advance(16)
    assert ["b"] == cluster.locations(db)
    await cluster.set_node("a", state="READY")
    stopped = api.TaskStatus(state="SHUTDOWN", container={"container_id": "1"})
    await cluster.change(cluster.running(db)[0], lambda task: task.status.MergeFrom(stopped))
    assert ["b"] == cluster.locations(db)


async def test_plan_and_rebalance_name_the_data(cluster):
    db = await deploy(cluster, replicas=2)
    server = MaintenanceApi(cluster.store, cluster.clock, Random("plan"))
    for request in (PlanRequest(drained_node_ids=["a"]), PlanRequest(lost_node_ids=["a"])):
        assert STAYS_BEHIND == (await server.Plan(request, None)).changes[0].reason
    assert "local data" in (await server.Rebalance(RebalanceRequest(), None)).skipped["db"]
    (move,) = (await server.Rebalance(RebalanceRequest(service_ids=[db.id]), None)).moves
    assert STAYS_BEHIND == move.reason
    await cluster.advance(2)
    assert ["a", "b"] == cluster.locations(db)

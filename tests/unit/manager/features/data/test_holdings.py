"""What exists only on one node, and where its data directories can move."""

from random import Random
from types import SimpleNamespace

import pytest

from swarmd import api
from swarmd.api.protos.data_pb2 import DataCopy, ReportDataRequest
from swarmd.api.protos.maintenance_pb2 import Holding, ListHoldingsRequest, PlanRequest, TaskChange
from swarmd.errors import PermissionDeniedError
from swarmd.rules.supervisor_programs import LABEL, Identity
from swarmd.security.identity import WORKER
from tests.unit.manager.features.data.cluster import report, running_on_b, write
from tests.unit.manager.orchestrators.scheduled_cluster import job, service
from workers.manager.features.data import inventory
from workers.manager.features.maintenance import holdings
from workers.manager.features.maintenance.server import MaintenanceApi

DIRECTORY = {"swarmd.data-directory": "true"}


def held(cluster, node_id):
    return holdings.find(cluster.store.view(), cluster.node(node_id))


def summary(cluster, node_id):
    return [(Holding.Kind.Name(h.kind), h.name, h.blocks) for h in held(cluster, node_id)]


def placed(*constraints):
    return {"placement": api.Placement(constraints=constraints)}


def with_volume(built):
    built.spec.task.container.mounts.add(type=api.Mount.VOLUME, source="files", target="/files")
    return built


async def deploy_on_b(cluster, built):
    for name in "ac":
        await cluster.set_node(name, availability="PAUSE")
    await cluster.deploy(built)
    for name in "ac":
        await cluster.change(cluster.node(name), lambda node: node.spec.ClearField("availability"))
    return built


async def add_directory(cluster, replica, node_id="b"):
    copy = DataCopy(stamp={"id": replica, "generation": 1, "filled": True})
    request = ReportDataRequest(copies={replica: copy}, is_first=True)
    await write(cluster, inventory.apply_report, replica, node_id=node_id, report=request)


async def test_stateless_replicas_and_stale_copies_are_no_holdings(cluster):
    await running_on_b(cluster)
    await cluster.deploy(service(replicas=3))
    await report(cluster, "a", stale=True)
    assert summary(cluster, "b") == [("DATA_DIRECTORY", "db.1", False)]
    assert summary(cluster, "a") == summary(cluster, "c") == []
    assert held(cluster, "b")[0].target_id == "c"


async def test_directory_of_a_removed_service_moves_too(cluster):
    await add_directory(cluster, "old.1")
    assert summary(cluster, "b") == [("DATA_DIRECTORY", "old.1", False)]


async def test_directory_without_a_target_names_the_obstacle(cluster):
    await running_on_b(cluster)
    await report(cluster, "a", stale=True)
    await cluster.set_node("c", availability="DRAIN")
    (holding,) = held(cluster, "b")
    assert holding.blocks
    assert "swarmctl data rm db.1 a" in holding.remedy


async def test_directories_of_a_stack_move_together_with_the_dependency_first(cluster):
    stack = {"com.docker.stack.namespace": "shop"} | DIRECTORY
    for replica in ("shop_app.1", "shop_db.1"):
        await add_directory(cluster, replica)
    await cluster.deploy(
        service("shop_db", labels=stack),
        service(
            "shop_app", labels=stack | {"swarmd.depends-on": "shop_db"}, **placed("node.id!=a")
        ),
    )
    found = [(item.name, item.target_id) for item in held(cluster, "b")]
    assert found == [("shop_db.1", "c"), ("shop_app.1", "c")]


async def test_directories_of_one_service_stay_apart(cluster):
    await add_directory(cluster, "db.1", "a")
    await add_directory(cluster, "db.2", "b")
    await cluster.deploy(service("db", replicas=2, labels=DIRECTORY))
    assert [item.target_id for item in held(cluster, "b")] == ["c"]


@pytest.mark.parametrize("labels", [{}, {"swarmd.pin": "true"}])
@pytest.mark.parametrize("replicas", [1, 0])
async def test_volume_blocks_even_if_its_replica_is_stopped(cluster, labels, replicas):
    built = await deploy_on_b(cluster, with_volume(service(image="redis", labels=labels)))
    await cluster.change(built, lambda item: setattr(item.spec.replicated, "replicas", replicas))
    assert summary(cluster, "b") == [("LOCAL_DATA", "web.1", True)]
    assert held(cluster, "b")[0].description == "the data of web.1 in files"


async def test_volume_that_a_drain_left_behind_is_unused_data(cluster):
    await deploy_on_b(cluster, with_volume(service(image="redis")))
    await cluster.set_node("b", availability="DRAIN")
    await cluster.advance(60)
    assert summary(cluster, "b") == [("UNUSED_DATA", "web.1", False)]


async def test_volumes_of_global_services_and_jobs(cluster):
    await deploy_on_b(cluster, with_volume(job(image="restic")))
    assert summary(cluster, "b") == [("UNUSED_DATA", "migrate", False)]
    agent = with_volume(service("agent", image="vector"))
    getattr(agent.spec, "global").SetInParent()
    await cluster.deploy(agent)
    assert summary(cluster, "b") == [("LOCAL_DATA", "agent", True)]


async def test_programs_that_no_other_node_may_run(cluster):
    program = Identity("g", "p", "p", 1, 1, 3, "").encode()
    supervised = {"com.docker.stack.namespace": "supervisor", LABEL: program}
    await cluster.deploy(
        service("app", labels={"swarmd.started-by": "root:/"}, **placed("node.id==b")),
        service("free", **placed("node.id!=a")),
        service("supervisor_one", labels=supervised, **placed("node.id == b")),
        service("supervisor_two", labels=supervised, **placed("node.id == b")),
    )
    await deploy_on_b(cluster, service("pinned", labels={"swarmd.pin": "true"}))
    assert summary(cluster, "b") == [
        ("PROGRAM", "pinned.1", True),
        ("PROGRAM", "app", True),
        ("SUPERVISORD", "supervisor", True),
    ]


@pytest.mark.parametrize(
    ("reachable", "blocked"),
    [({"a": True}, "a"), ({"a": True, "b": True}, ""), ({"a": True, "b": True, "c": False}, "ab")],
)
async def test_vote_blocks_if_the_others_would_have_no_quorum(cluster, reachable, blocked):
    def promote(node):
        node.role = node.spec.desired_role = api.NodeRole.MANAGER
        node.manager_status.reachability = "REACHABLE" if reachable[node.id] else "UNREACHABLE"

    for name in reachable:
        await cluster.change(cluster.node(name), promote)
    for name in reachable:
        assert summary(cluster, name) == [("QUORUM", "", name in blocked)]


async def test_plan_moves_the_data_before_the_drain(cluster):
    await running_on_b(cluster)
    server = MaintenanceApi(cluster.store, cluster.clock, Random(1))
    for targets, expected in (
        ({}, (TaskChange.UNAVAILABLE, "")),
        ({"db.1": "c"}, (TaskChange.MOVE, "c")),
    ):
        response = await server.Plan(
            PlanRequest(drained_node_ids=["b"], data_targets=targets), None
        )
        assert [(item.action, item.to_node_id) for item in response.changes] == [expected]


async def test_worker_can_ask_only_about_itself(cluster):
    await running_on_b(cluster)
    server = MaintenanceApi(cluster.store, cluster.clock, Random(1))
    context = SimpleNamespace(caller=SimpleNamespace(role=WORKER, node_id="b"))
    assert (await server.ListHoldings(ListHoldingsRequest(node_id="b"), context)).holdings
    with pytest.raises(PermissionDeniedError):
        await server.ListHoldings(ListHoldingsRequest(node_id="a"), context)

"""Services that reach each other at localhost share a node."""

import pytest

from swarmd import api
from swarmd.api.protos.maintenance_pb2 import PlanRequest, TaskChange
from swarmd.api.task_labels import TaskLabel
from swarmd.rules.scheduling import localhost
from tests.unit.manager.control_plane import job, next_release, service
from tests.unit.manager.features.maintenance.cluster import START_FIRST, STOP_FIRST, web
from workers.manager.common.placement import colocation

NEEDS_DB = {"swarmd.depends-on": "db=healthy"}
FIXED = {
    "pin": {"labels": {"swarmd.pin": "true"}},
    "constraint": {"placement": {"constraints": ["node.id==a"]}},
}
KINDS = FIXED | {"stateless": {}, "local data": {"labels": {"swarmd.state-directory": "db"}}}


async def grow(plane, kind="pin", order=START_FIRST, **fields):
    """Deploy on one node, remove the label that older releases lack, and add two nodes."""
    db = await plane.deploy(service(**KINDS[kind]))
    client = await plane.deploy(web(order, labels=NEEDS_DB, replicas=2, **fields))
    for task in plane.desired(client):
        await plane.change(task, TaskLabel.APART.clear)
    await plane.connect("b", "c")
    return db, client


async def scale(plane, svc, replicas):
    await plane.change(svc, lambda stored: setattr(stored.spec.replicated, "replicas", replicas))


async def plan(plane, **fields):
    return (await plane.api.Plan(PlanRequest(**fields), None)).changes


async def take_away(plane, how):
    if how == "drain":
        await plane.set_availability("a", "DRAIN")
    elif how == "loss":
        await plane.disconnect("a")
    else:
        await plane.set_availability("a", "PAUSE")
        await plane.shut_down("a")
    await plane.wait(30)


async def bring_back(plane):
    await plane.connect("a")
    await plane.set_availability("a", "ACTIVE")
    await plane.wait(15)


@pytest.mark.parametrize("kind", KINDS)
async def test_scaling_restarts_and_rebalancing_keep_the_node(plane, kind):
    db, client = await grow(plane, kind)
    await scale(plane, client, 4)
    await plane.crash(db)
    await plane.replace(plane.running(client)[0])
    await plane.wait(15)
    response = await plane.rebalance()
    assert response.skipped["web"] == "it shares localhost with db"
    assert plane.serving(client) + plane.serving(db) == ["a"] * 5


@pytest.mark.parametrize("order", [START_FIRST, STOP_FIRST])
@pytest.mark.parametrize("how", ["drain", "loss", "reboot"])
@pytest.mark.parametrize("kind", FIXED)
async def test_clients_wait_for_the_node_of_a_fixed_dependency(plane, kind, how, order):
    db, client = await grow(plane, kind, order)
    changes = await plan(plane, drained_node_ids=["a"])
    assert [change.action for change in changes] == [TaskChange.UNAVAILABLE] * 3
    assert changes[1].reason == "pinned to a (drained) because it shares localhost with db"
    await take_away(plane, how)
    assert [task.node_id for task in plane.desired(client)] == ["", ""]
    await bring_back(plane)
    assert plane.serving(client) + plane.serving(db) == ["a"] * 3


@pytest.mark.parametrize(
    ("kind", "how"),
    [("stateless", "reboot")]
    + [(kind, how) for kind in ("stateless", "local data") for how in ("drain", "loss")],
)
async def test_unpinned_group_moves_as_a_whole(plane, kind, how):
    db, client = await grow(plane, kind)
    targets = {change.to_node_id for change in await plan(plane, drained_node_ids=["a"])}
    assert targets in ({"b"}, {"c"})
    await take_away(plane, how)
    assert plane.nodes_of(client) + plane.nodes_of(db) in (["b"] * 3, ["c"] * 3)


async def test_group_leaves_a_paused_node_on_request(plane):
    db, client = await grow(plane, "stateless")
    await plane.set_availability("a", "PAUSE")
    for task in plane.running(client) + plane.running(db):
        await plane.replace(task)
    await plane.wait(15)
    assert plane.serving(client) + plane.serving(db) in (["b"] * 3, ["c"] * 3)


@pytest.mark.parametrize("installed", "abc")
@pytest.mark.parametrize("kind", ["pin", "stateless"])
async def test_new_group_finds_the_node_with_its_programs(plane, kind, installed):
    await plane.connect("b", "c")
    plane.missing = {(name, "/srv/v1") for name in "abc" if name != installed}
    db, client = service(**KINDS[kind]), web(labels=NEEDS_DB, replicas=3)
    next_release(client.spec)
    await plane.create(db, client)
    await plane.wait(15)
    assert plane.serving(client) + plane.serving(db) == [installed] * 4


@pytest.mark.parametrize("rejected", [0, 1])
async def test_group_reunites_if_one_member_could_not_move(plane, rejected):
    members = [service(), web(labels=NEEDS_DB)]
    next_release(members[rejected].spec)
    for member in members:
        await plane.deploy(member)
    await plane.connect("b", "c")
    plane.missing = {("b", "/srv/v2"), ("c", "/srv/v2")}
    await take_away(plane, "drain")
    await bring_back(plane)
    assert [plane.serving(member) for member in members] == [["a"], ["a"]]


async def test_clients_follow_their_dependency(plane):
    db, client = await grow(plane, "stateless")
    await plane.update(db, lambda spec: spec.task.placement.constraints.append("node.id==c"))
    await plane.wait(15)
    assert plane.serving(client) + plane.serving(db) == ["c"] * 3


async def test_migration_links_its_dependents_to_the_database(plane):
    await grow(plane)
    migrate = job()
    migrate.spec.annotations.labels.update(NEEDS_DB)
    await plane.deploy(migrate)
    await plane.deploy(service("app", labels={"swarmd.depends-on": "migrate=completed"}))
    assert {task.node_id for task in plane.store.view().tasks.find()} == {"a"}


async def test_service_that_an_older_release_spread_stays_spread(plane, monkeypatch):
    with monkeypatch.context() as older:
        older.setattr(localhost, "find_links", lambda *_: [])
        _, client = await grow(plane)
        await plane.rebalance()
        await scale(plane, client, 3)
    before = [task.id for task in plane.running(client)]
    await plane.start_leader()
    await plane.connect("a", "b", "c")
    assert [task.id for task in plane.running(client)] == before
    for availability in ("DRAIN", "ACTIVE"):
        for name in "bc":
            await plane.set_availability(name, availability)
        assert plane.serving(client) == ["a"] * 3
    await plane.rebalance()
    assert sorted(plane.serving(client)) == ["a", "b", "c"]


async def test_constraint_separates_only_its_own_service(plane):
    _, client = await grow(plane)
    other = service("far", labels=NEEDS_DB, placement={"constraints": ["node.id==b"]})
    await plane.deploy(other)
    await scale(plane, client, 3)
    assert plane.serving(client) + plane.serving(other) == ["a", "a", "a", "b"]


@pytest.mark.parametrize("constraints", [["node.id==b"], []])
async def test_new_client_elsewhere_does_not_move_its_dependency(plane, constraints):
    db = await plane.deploy(service())
    await plane.connect("b")
    plane.missing = {("a", "/srv/v2")}
    client = web(labels=NEEDS_DB, placement={"constraints": constraints})
    next_release(client.spec)
    await plane.deploy(client)
    for member in (client, db, client):
        await plane.crash(member)
        await plane.wait(15)
        assert plane.serving(db) + plane.serving(client) == ["a", "b"]


async def test_plans_name_the_separation_of_a_spread_service(plane):
    _, client = await grow(plane, placement={"max_replicas": 2})
    assert colocation.Groups(plane.store.view()).of(client.id) is None
    for changes in (
        await plan(plane, replicas={client.id: 3}),
        await plan(plane, drained_node_ids=["a"]),
        (await plane.rebalance()).moves,
    ):
        last = changes[-1]
        assert last.reason.endswith(f"web on {last.to_node_id} cannot reach db at localhost")


@pytest.mark.parametrize(
    ("image", "client_network", "server_network", "is_linked"),
    [
        ("host", "", "", True),
        ("host", "back", "", True),
        ("host", "back", "back", False),
        ("redis", "host-id", "host-id", True),
        ("redis", "", "host-id", False),
        ("redis", "host-id", "", False),
    ],
)
def test_links_depend_on_the_networks(image, client_network, server_network, is_linked):
    members = [web(labels=NEEDS_DB), service()]
    for member, network in zip(members, (client_network, server_network), strict=True):
        member.spec.task.container.image = image
        if network:
            member.spec.task.networks.add(target=network)
    host = api.Network(id="host-id", spec={"annotations": {"name": "host"}})
    assert bool(localhost.find_links(members, [host])) == is_linked


@pytest.mark.parametrize("how", ["drain", "reboot"])
@pytest.mark.parametrize("order", [START_FIRST, STOP_FIRST])
async def test_replica_that_every_other_node_rejects_waits_for_its_own(plane, order, how):
    svc = await plane.deploy(web(order, restart={"condition": "ANY", "max_attempts": 1}))
    await plane.connect("b", "c")
    plane.missing = {("b", "/srv/v1"), ("c", "/srv/v1")}
    (change,) = await plan(plane, drained_node_ids=["a"])
    assert change.reason == "it needs /srv/v1 on the new node"
    await take_away(plane, how)
    (waiting,) = plane.desired(svc)
    assert waiting.status.err.endswith("every other node has rejected it: dir: /srv/v1 is missing")
    await bring_back(plane)
    assert plane.serving(svc) == ["a"]
    for field in ("drained_node_ids", "lost_node_ids"):
        (change,) = await plan(plane, **{field: ["a"]})
        assert change.action == TaskChange.UNAVAILABLE


async def test_restart_tries_the_rejecting_nodes_again(plane):
    svc = await plane.deploy(web())
    await plane.connect("b")
    plane.missing = {("b", "/srv/v1")}
    await take_away(plane, "drain")
    plane.missing.clear()
    await plane.replace(*plane.desired(svc))
    assert plane.serving(svc) == ["b"]

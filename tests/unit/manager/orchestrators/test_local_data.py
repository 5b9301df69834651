"""A replica with local data stays with its node, and waits for it through a short outage."""

from random import Random

import pytest

from swarmd import api
from swarmd.api import nodes, tasks
from swarmd.api.conditions import NodeCondition
from swarmd.api.protos.explain_pb2 import ExplainServiceRequest
from swarmd.api.protos.maintenance_pb2 import PlanRequest, RebalanceRequest, TaskChange
from swarmd.rules.lifecycle import stopping
from swarmd.rules.replicas.summary import Summary
from swarmd.rules.scheduling import node_problems
from swarmd.store import by
from tests.unit.manager.orchestrators.cluster import State
from tests.unit.manager.orchestrators.scheduled_cluster import config, policy, service, version
from workers.manager.common.facts import facts_of
from workers.manager.common.placement.local_data import WAIT_SECONDS, left_by_update
from workers.manager.features.maintenance.server import MaintenanceApi
from workers.manager.orchestrators import pins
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
        *(
            ({"mount": NFS | {"volume_options": {"driver_config": {"options": options}}}}, False)
            for options in ({"type": "cifs"}, {"type": "ceph"}, {"type": "tmpfs"})
        ),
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


async def test_plan_names_the_data_and_rebalance_spares_it(cluster):
    db = await deploy(cluster, replicas=2)
    server = MaintenanceApi(cluster.store, cluster.clock, Random("plan"))
    for request in (PlanRequest(drained_node_ids=["a"]), PlanRequest(lost_node_ids=["a"])):
        assert STAYS_BEHIND == (await server.Plan(request, None)).changes[0].reason
    for request in (RebalanceRequest(), RebalanceRequest(service_ids=[db.id])):
        assert "local data" in (await server.Rebalance(request, None)).skipped["db"]
    await cluster.advance(2)
    assert ["a", "a"] == cluster.locations(db)


async def lose_power(cluster, db):
    await cluster.set_node("a", state="DOWN")


@pytest.mark.parametrize("outage", [shut_down, lose_power])
@pytest.mark.parametrize(
    ("end", "location"), [({"state": "READY"}, "a"), ({"availability": "DRAIN"}, "b")]
)
async def test_replica_waits_through_any_reboot_by_a_roll(cluster, outage, end, location):
    db, mark = await deploy(cluster), {nodes.REBOOTING: "active"}
    await cluster.change(cluster.node("a"), lambda a: a.spec.annotations.labels.update(mark))
    await outage(cluster, db)
    await cluster.advance(2 * WAIT_SECONDS)
    assert [] == cluster.locations(db)
    await cluster.set_node("a", **end)
    await cluster.advance(60)
    assert [location] == cluster.locations(db)


@pytest.mark.parametrize(("mount", "action"), [(VOLUME, "UNAVAILABLE"), (NFS, "MOVE")])
async def test_plan_of_a_reboot_keeps_local_data(cluster, mount, action):
    await deploy(cluster, mount)
    server = MaintenanceApi(cluster.store, cluster.clock, Random("plan"))
    response = await server.Plan(PlanRequest(drained_node_ids=["a"], keeps_data=True), None)
    assert action == TaskChange.Action.Name(response.changes[0].action)


async def scale(cluster, db, replicas):
    await cluster.update(db, lambda spec: setattr(spec.replicated, "replicas", replicas))
    for task in cluster.store.view().tasks.find(by.desired_state(api.TaskState.REMOVE)):
        await cluster.store.update(lambda tx, task=task: tx.tasks.delete(task.id))


@pytest.mark.parametrize("seed", range(8))
async def test_each_replica_keeps_its_node_through_any_replacements(cluster, seed):
    rng = Random(seed)
    db = await deploy(cluster, replicas=2, update=config(rng.choice(["STOP_FIRST", "START_FIRST"])))
    await scale(cluster, db, 3)
    for step in range(8):
        await scale(cluster, db, rng.choice([0, 2, 3]))
        await scale(cluster, db, replicas := rng.randint(1, 3))
        match rng.randrange(4):
            case 0:
                await cluster.crash(db)
            case 1:
                await cluster.update(db, version(f"step {step}"))
            case 2:
                await cluster.replace(cluster.running(db)[-1])
            case _:
                await cluster.start_leader()
        await cluster.advance(60)
        assert ["a", "a", "b"][:replicas] == cluster.locations(db)


async def test_replica_returns_from_a_version_without_the_volume(cluster):
    db = await deploy(cluster)
    await cluster.update(db, lambda spec: spec.task.container.ClearField("mounts"))
    assert ["b"] == cluster.locations(db)
    await cluster.update(db, lambda spec: spec.task.container.mounts.add(**VOLUME))
    assert ["a"] == cluster.locations(db)


@pytest.mark.parametrize("obstacle", ["paused", "full"])
async def test_replica_waits_without_limit_for_a_node_that_is_up(cluster, obstacle):
    async def set_memory(name, size):
        await cluster.change(
            cluster.node(name), lambda n: setattr(n.description.resources, "memory_bytes", size)
        )

    await set_memory("a", 100)
    db = await deploy(cluster, resources={"reservations": {"memory_bytes": 100}})
    await set_memory("b", 100)
    await (
        set_memory("a", 1) if obstacle == "full" else cluster.set_node("a", availability="PAUSE")
    )
    await cluster.crash(db)
    await cluster.advance(2 * WAIT_SECONDS)
    assert "because its data is there" in cluster.desired(db)[0].status.err
    await set_memory("a", 100)
    await cluster.set_node("a", availability="ACTIVE")
    assert ["a"] == cluster.locations(db)


async def test_start_first_stops_first_if_the_node_has_one_place(cluster):
    db = await deploy(cluster, update=config("START_FIRST"), placement={"max_replicas": 1})
    await cluster.update(db, version("v2"))
    assert (["a"], ["v2"]) == (cluster.locations(db), cluster.versions(db))


@pytest.mark.parametrize(
    ("edit", "warns", "locations"),
    [
        (lambda task: None, False, ["a", "a"]),
        (lambda task: task.placement.constraints.append("node.id==b"), True, ["b", "b"]),
        (lambda task: setattr(task.placement, "max_replicas", 1), True, ["a", "b"]),
        (lambda task: setattr(task.container.mounts[0], "source", "other"), True, ["a", "a"]),
    ],
)
async def test_update_that_leaves_data_is_predicted(cluster, edit, warns, locations):
    db = await deploy(cluster, replicas=2, update=config())
    changed = api.Service(id=db.id, spec=db.spec)
    version("v2")(changed.spec)
    edit(changed.spec.task)
    notice = left_by_update(cluster.store.view(), cluster.running(db)[0], changed)
    assert warns == (STAYS_BEHIND in notice)
    await cluster.update(db, lambda spec: spec.CopyFrom(changed.spec))
    assert (locations, ["v2", "v2"]) == (sorted(cluster.locations(db)), cluster.versions(db))


async def test_replica_stays_through_a_rollback(cluster):
    db = await deploy(cluster, update=config(failure_action="ROLLBACK", monitor=5))
    await cluster.behave(v2=State.FAILED)
    await cluster.update(db, version("v2"))
    await cluster.advance(60)
    assert cluster.update_state(db) == api.UpdateStatus.ROLLBACK_COMPLETED
    assert (["a"], ["v1"]) == (cluster.locations(db), cluster.versions(db))


async def test_replica_stays_if_it_never_passes_its_health_check(cluster):
    await cluster.behave(db=State.STARTING)
    db = await deploy(cluster)
    await cluster.report(cluster.desired(db)[0], State.FAILED)
    await cluster.advance(60)
    await cluster.behave()
    assert ["a"] == cluster.locations(db)


async def test_replica_stays_through_a_stop_and_a_start(cluster):
    db = await deploy(cluster)
    await cluster.update(db, lambda spec: spec.CopyFrom(stopping.stopped(spec)))
    assert not cluster.running(db)
    for task in cluster.tasks(db):
        await cluster.delete(task)
    await cluster.update(db, lambda spec: spec.CopyFrom(stopping.started(spec)))
    assert ["a"] == cluster.locations(db)


def with_volume(name, source="data", **fields):
    result = service(name, image="postgres", **fields)
    result.id = f"new-{name}"
    result.spec.task.container.mounts.add(type="VOLUME", source=source)
    return result


@pytest.mark.parametrize("labels", [{}, {"swarmd.pin": "true"}], ids=["plain", "pinned"])
@pytest.mark.parametrize(
    ("node", "fields", "expected"),
    [
        ({}, {}, "a"),
        ({"state": "DOWN"}, {}, "b"),
        ({"availability": "DRAIN"}, {}, "b"),
        ({}, {"placement": {"constraints": ["node.id!=a"]}}, "b"),
        ({}, {"source": "other"}, "b"),
    ],
)
async def test_new_service_returns_to_the_volume_of_a_removed_one(
    cluster, labels, node, fields, expected
):
    old = await deploy(cluster, labels=labels)
    await cluster.delete(cluster.get(old))
    await cluster.start_leader()
    await cluster.set_node("a", **node)

    db = await cluster.deploy(with_volume("db", labels=labels, **fields))

    assert [expected] == cluster.locations(db)
    assert [db.id] == [pin.service_id for pin in cluster.store.view().pins.find(by.name("db.1"))]


async def test_only_the_latest_replicas_of_removed_services_are_remembered(cluster, monkeypatch):
    monkeypatch.setattr(pins, "MAX_REMOVED_REPLICAS", 2)
    created = [await cluster.deploy(with_volume(name)) for name in ("x", "y", "z", "live")]
    for removed in reversed(created[:3]):
        await cluster.delete(cluster.get(removed))
    assert {"x.1", "y.1", "live.1"} == {pin.replica for pin in cluster.store.view().pins.find()}


async def test_replicas_go_to_the_node_on_which_another_service_has_their_volume(cluster):
    await deploy(cluster)
    web = with_volume("front", replicas=2)
    await cluster.deploy(web)
    assert ["a", "a"] == cluster.locations(web)


async def test_replicas_of_one_service_still_get_a_volume_on_each_node(cluster):
    db = await deploy(cluster)
    await cluster.change(db, lambda db: setattr(db.spec.replicated, "replicas", 2))
    assert ["a", "b"] == cluster.locations(db)


async def test_services_that_are_created_together_share_the_node_of_their_volume(cluster):
    await cluster.add_nodes("b", "c")
    web, worker = with_volume("front", replicas=2), with_volume("worker")
    await cluster.deploy(web, worker)
    (home,) = cluster.locations(worker)
    assert [home, home] == cluster.locations(web)
    await cluster.change(cluster.node(home), lambda n: setattr(n.spec, "availability", "DRAIN"))
    await cluster.advance(60)
    (new_home,) = cluster.locations(worker)
    assert (new_home != home, [new_home, new_home]) == (True, cluster.locations(web))


async def test_constraint_of_one_service_selects_the_node_of_a_shared_volume(cluster):
    await cluster.add_nodes("b", "c")
    web, worker = with_volume("front"), with_volume("worker")
    worker.spec.task.placement.constraints.append("node.hostname==c")
    await cluster.deploy(web, worker)
    assert ["c"] == cluster.locations(web) == cluster.locations(worker)


async def test_services_that_already_have_a_volume_on_several_nodes_keep_spreading(cluster):
    await cluster.add_nodes("b", "c")
    web = with_volume("front", replicas=2)
    await cluster.deploy(web)
    await cluster.deploy(with_volume("worker"))
    await cluster.change(web, lambda web: setattr(web.spec.replicated, "replicas", 3))
    assert ["a", "b", "c"] == sorted(cluster.locations(web))


@pytest.mark.parametrize("home", ["a", "b", "c"])
async def test_new_service_goes_to_the_node_whose_engine_has_its_volume(cluster, home):
    await cluster.add_nodes("b", "c")
    await cluster.change(cluster.node(home), lambda n: n.description.volumes.append("data"))
    db = with_volume("db")
    await cluster.deploy(db)
    assert [home] == cluster.locations(db)
    await cluster.change(db, lambda db: setattr(db.spec.replicated, "replicas", 2))
    assert 2 == len(set(cluster.locations(db)))


def problem(cluster, db):
    tx = cluster.store.view()
    summary = Summary(facts_of(tx, tx.services.get(db.id), cluster.clock.now()))
    return summary.reason if summary.has_problem else ""


@pytest.mark.parametrize("end", ["restart", "return"])
async def test_replica_without_its_volume_is_a_problem_until_the_user_decides(cluster, end):
    db = await deploy(cluster)
    await cluster.set_node("a", state="DOWN")
    await cluster.advance(16)
    await cluster.set_node("a", state="READY")
    await cluster.crash(db)
    assert STAYS_BEHIND in problem(cluster, db)
    if end == "restart":
        await cluster.update(db, lambda spec: setattr(spec.task, "force_update", 1))
    else:
        await cluster.update(db, lambda spec: spec.task.placement.constraints.append("node.id==a"))
    assert ("", ["b" if end == "restart" else "a"]) == (problem(cluster, db), cluster.locations(db))


@pytest.mark.parametrize(
    ("fields", "node"),
    [
        ({}, {"availability": "DRAIN"}),
        ({"labels": {"swarmd.pin": "false"}}, {"state": "DOWN"}),
        ({"mount": NFS}, {"state": "DOWN"}),
    ],
)
async def test_intended_move_is_no_problem(cluster, fields, node):
    db = await deploy(cluster, **fields)
    await cluster.set_node("a", **node)
    await cluster.advance(16)
    assert ("", ["b"]) == (problem(cluster, db), cluster.locations(db))


async def test_new_replica_starts_on_the_node_whose_files_were_deployed(cluster):
    await deploy(cluster)
    wiki = service("wiki", image="wiki", labels={"swarmd.files-node": "a"})
    wiki.spec.task.container.mounts.add(**BIND)
    await cluster.deploy(wiki)
    assert ["a"] == cluster.locations(wiki)


@pytest.mark.parametrize("replicas", [1, 2])
async def test_path_that_stays_behind_is_a_problem_for_a_single_replica(cluster, replicas):
    db = await deploy(cluster, BIND, replicas=replicas)
    await cluster.set_node("a", state="DOWN")
    await cluster.advance(16)
    assert (replicas == 1) == ("(/srv/db) stays behind on a" in problem(cluster, db))

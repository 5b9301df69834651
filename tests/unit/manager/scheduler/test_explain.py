"""The per-node filter verdicts of the Explain service."""

import asyncio
import time

import pytest

from swarmd import api
from swarmd.api import networks
from swarmd.api.protos.explain_pb2 import (
    ExplainNodeRequest,
    ExplainServiceRequest,
    ExplainTaskRequest,
)
from swarmd.errors import InvalidArgumentError, NotFoundError
from swarmd.store import MemoryBackend, Store
from tests.fakes.clock import FakeClock
from tests.support.objects import builders, store_helpers
from tests.unit.manager.scheduler.cluster import node, reserving, tasks
from workers.manager.scheduler import verdicts
from workers.manager.scheduler.explain_api import ExplainApi
from workers.manager.scheduler.filters import named_filters
from workers.manager.scheduler.placement import place

State = api.TaskState
_Availability = api.NodeSpec.Availability


@pytest.fixture
async def store():
    async with Store(MemoryBackend(), FakeClock()) as opened:
        yield opened


def running(task: api.Task, node_id: str, suffix: str = "") -> api.Task:
    task.status.state = State.RUNNING
    task.node_id = node_id
    task.id += suffix
    return task


def host_port(task: api.Task) -> api.Task:
    mode = api.PortConfig.PublishMode.HOST
    task.endpoint.ports.add(published_port=8080, publish_mode=mode)
    return task


async def failed_filters(
    store: Store, task: api.Task, *objects: object
) -> dict[str, dict[str, str]]:
    """Return the details of each failed filter, by node ID and filter name."""
    await store_helpers.add(store, task, *objects)
    reply = await ExplainApi(store).ExplainTask(ExplainTaskRequest(task_id=task.id), None)
    assert reply.waits
    return {
        item.node_id: {
            verdict.filter: verdict.detail for verdict in item.filters if not verdict.passes
        }
        for item in reply.placement.nodes
    }


def task_with_placement(**fields):
    (task,) = tasks(1, placement=api.Placement(**fields))
    return task


async def test_unavailable_node_reports_its_state(store):
    (task,) = tasks(1)
    failures = await failed_filters(
        store,
        task,
        node("ready"),
        node("drained", availability=_Availability.DRAIN),
        node("paused", availability=_Availability.PAUSE),
        node("down", state=api.NodeStatus.State.DOWN),
    )
    expected = {
        "ready": {},
        "drained": {"ready": "drained"},
        "paused": {"ready": "paused"},
        "down": {"ready": "down"},
    }
    assert expected == failures


async def test_resource_detail_has_needed_and_free_amounts(store):
    (task,) = tasks(1, **reserving(nano_cpus=3 * 10**9, memory_bytes=4 << 30))
    (holder,) = tasks(1, service_id="db", **reserving(nano_cpus=10**9, memory_bytes=5 << 30))
    failures = await failed_filters(
        store, task, node("a", cpus=4), node("b", cpus=2), running(holder, "a")
    )
    memory = "needs 4096 MiB memory, 3072 MiB of 8192 MiB free"
    assert {"a": {"resources": memory}, "b": {"resources": "needs 3 CPU, 2 of 2 free"}} == failures


async def test_constraint_detail_has_actual_value(store):
    task = task_with_placement(
        constraints=["node.labels.zone==a", "node.role==worker", "node.color==red"]
    )
    failures = await failed_filters(store, task, node("n1", labels={"zone": "b"}), node("n2"))
    unknown = "node.color==red (unknown key)"
    expected = {
        "n1": {"constraint": f"node.labels.zone==a (is b); {unknown}"},
        "n2": {"constraint": f"node.labels.zone==a (is not set); {unknown}"},
    }
    assert expected == failures


async def test_platform_detail_has_required_and_actual(store):
    task = task_with_placement(platforms=[api.Platform(os="linux", architecture="arm64")])
    failures = await failed_filters(store, task, node("n1"))
    assert {"n1": {"platform": "needs linux/arm64, is linux/x86_64"}} == failures


async def test_port_conflict_names_holder(store):
    (task,), (holder,) = tasks(1), tasks(1, service_id="db")
    db = builders.service("database")
    db.id = "db"
    failures = await failed_filters(
        store, host_port(task), db, node("n1"), host_port(running(holder, "n1"))
    )
    assert {"n1": {"host port": "8080/tcp is in use by database"}} == failures


async def test_max_replicas_detail_has_count(store):
    task, other = task_with_placement(max_replicas=1), task_with_placement(max_replicas=1)
    failures = await failed_filters(store, task, node("n1"), running(other, "n1", "x"), node("n2"))
    assert {"n1": {"max replicas": "has 1 of at most 1"}, "n2": {}} == failures


async def test_missing_engines_and_plugins_are_named(store):
    (host,) = tasks(1, image="host", service_id="h")
    mount = api.Mount(type=api.Mount.Type.VOLUME, target="/data")
    mount.volume_options.driver_config.name = "flocker"
    (mounted,) = tasks(1, service_id="m")
    mounted.spec.container.mounts.append(mount)
    docker = node("n1", engines=["docker"])
    assert {"n1": {"engine": "needs supervisor, has docker"}} == await failed_filters(
        store, host, docker
    )
    assert {"n1": {"plugin": "missing Volume flocker"}} == await failed_filters(store, mounted)


async def test_all_filters_run_and_closest_node_is_first(
    store,
):
    task = task_with_placement(constraints=["node.labels.zone==a"])
    await store_helpers.add(store, task, node("far", state=api.NodeStatus.State.DOWN), node("near"))
    reply = await ExplainApi(store).ExplainTask(ExplainTaskRequest(task_id=task.id), None)
    assert ["near", "far"] == [item.hostname for item in reply.placement.nodes]
    passes = [verdict.passes for verdict in reply.placement.nodes[1].filters]
    assert [False, True, False] == passes
    expected = "1 node not available for new tasks; scheduling constraints not satisfied on 1 node"
    assert expected == reply.placement.reason


async def test_reason_matches_scheduler():
    waiting = tasks(3, placement=api.Placement(constraints=["node.labels.zone==a"]))
    nodes = [node(f"n{number}") for number in range(4)]
    node_set = verdicts.build_node_set(nodes, (), ())
    query = verdicts.Query(waiting[0], node_set.demand(waiting[0]), node_set, str)
    explained = verdicts.explain_placement(query, list(node_set), limit=2)
    assert place(node_set, waiting, 0.0).reason == explained.reason
    assert (2, 4) == (len(explained.nodes), explained.node_count)


async def test_global_task_is_explained_only_for_its_node(store):
    (task,) = tasks(1)
    task.node_id = "n2"
    failures = await failed_filters(
        store, task, node("n1"), node("n2", state=api.NodeStatus.State.DOWN)
    )
    assert {"n2": {"ready": "down"}} == failures


async def test_encryption_detail_names_cause(store):
    without_tools, silent = node("n1"), node("n2")
    without_tools.description.engine.plugins.add(
        type=networks.NO_WIREGUARD, name="not installed: x"
    )
    for item in (without_tools, silent):
        item.description.engine.plugins.add(type="Network", name=networks.NODES)
    failures = await failed_filters(store, attach_encrypted(tasks(1)[0]), without_tools, silent)
    unknown = "the node has no WireGuard key"
    assert {"n1": {"encryption": "not installed: x"}, "n2": {"encryption": unknown}} == failures


def attach_encrypted(task: api.Task) -> api.Task:
    """Attach the task to an encrypted native network."""
    network = task.networks.add().network
    network.driver_state.name = networks.NODES
    network.spec.driver_config.options["encrypted"] = ""
    return task


async def test_every_filter_has_its_detail():
    task = host_port(
        task_with_placement(constraints=["a==b"], max_replicas=1, platforms=[api.Platform(os="x")])
    )
    attach_encrypted(task)
    task.spec.container.mounts.add(type=api.Mount.Type.CLUSTER, source="v", target="/v")
    task.spec.log_driver.name = "splunk"
    task.spec.resources.reservations.nano_cpus = 1
    node_set = verdicts.build_node_set([node("n1")], (), ())
    filters = named_filters(
        task, node_set.demand(task), node_set.volumes, {task.networks[0].network.id}
    )
    assert set(verdicts._DETAILS) == {*filters, "pin", "options", "sandbox", "bind address"}


async def test_identical_pending_tasks_share_one_explanation(store):
    web = builders.service("web", replicas=10_000)
    web.id = "web"
    waiting = tasks(10_000, placement=api.Placement(constraints=["node.labels.zone==a"]))
    nodes = [node(f"n{number}") for number in range(500)]
    for start in range(0, len(waiting), 2_000):
        await store_helpers.add(store, *waiting[start : start + 2_000])
    await store_helpers.add(store, web, *nodes)
    started = time.process_time()
    reply = await ExplainApi(store).ExplainService(ExplainServiceRequest(service_id="web"), None)
    assert time.process_time() - started < 5
    (group,) = reply.waiting
    assert (10_000, 500, 100) == (group.alike, group.node_count, len(group.nodes))
    assert [10_000] == [item.count for item in reply.counts]
    assert reply.ByteSize() < 100_000


async def test_node_reports_reservations_and_rejected_tasks(store):
    (holder,) = tasks(1, service_id="db", **reserving(nano_cpus=3 * 10**9))
    (waiting,) = tasks(1, **reserving(nano_cpus=2 * 10**9))
    await store_helpers.add(store, node("n1", cpus=4), running(host_port(holder), "n1"), waiting)
    reply = await ExplainApi(store).ExplainNode(ExplainNodeRequest(node_id="n1"), None)
    assert ("", 4 * 10**9, 10**9) == (reply.closed, reply.nano_cpus, reply.free_nano_cpus)
    assert [("db", 1, 3 * 10**9)] == [(s.service_id, s.tasks, s.nano_cpus) for s in reply.shares]
    assert ["8080/tcp"] == list(reply.host_ports)
    assert ["needs 2 CPU, 1 of 4 free"] == [
        verdict.detail
        for item in reply.waiting
        for verdict in item.nodes[0].filters
        if not verdict.passes
    ]


async def test_unknown_or_missing_id_is_rejected(store):
    explain = ExplainApi(store)
    with pytest.raises(NotFoundError):
        await explain.ExplainTask(ExplainTaskRequest(task_id="x"), None)
    with pytest.raises(NotFoundError):
        await explain.ExplainService(ExplainServiceRequest(service_id="x"), None)
    with pytest.raises(NotFoundError):
        await explain.ExplainNode(ExplainNodeRequest(node_id="x"), None)
    with pytest.raises(InvalidArgumentError):
        await asyncio.wait_for(explain.ExplainTask(ExplainTaskRequest(), None), 60)


@pytest.mark.parametrize(
    ("used", "expected"), [(4, {}), (5, {"network": "no free address on network front"})]
)
async def test_full_network_rejects_unattached_nodes(store, used: int, expected: dict[str, str]):
    network = api.Network(
        id="net",
        spec={"annotations": {"name": "front"}},
        driver_state={"name": networks.NODES},
        ipam={"configs": [{"subnet": "10.0.0.0/29", "gateway": "10.0.0.1"}]},
    )
    attached, unattached = node("attached"), node("unattached")
    for candidate in (attached, unattached):
        candidate.description.engine.plugins.add(type="Network", name=networks.NODES)
    attached.attachments.add(network=network, addresses=["10.0.0.2/29"])
    pending = tasks(used - 1)
    for number, task in enumerate(pending, start=3):
        task.networks.add(network=network, addresses=[f"10.0.0.{number}/29"])
    failures = await failed_filters(store, *pending, network, attached, unattached)
    assert {"attached": {}, "unattached": expected} == failures

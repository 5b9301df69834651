"""Tests for the node handlers."""

import datetime as dt
from random import Random
from typing import Any

import pytest
from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec

from swarmd import api
from swarmd.errors import Status
from swarmd.rpc.forward import FORCE
from swarmd.store import Store, WriteTx
from tests.fakes.clock import START, FakeClock
from tests.support.objects import builders
from tests.unit.manager.control.calls import INVALID_ARGUMENT, SingleManager, call_error, put
from workers.manager.control.server import ControlServicer

PRECONDITION = Status.FAILED_PRECONDITION
State = api.TaskState
WEEK_SECONDS = 7 * 24 * 3600


def certificate(*, until: float) -> bytes:
    """Return a self-signed PEM certificate that expires at `until`."""
    key = ec.generate_private_key(ec.SECP256R1())
    subject = x509.Name([])
    end = dt.datetime.fromtimestamp(until, dt.UTC)
    builder = x509.CertificateBuilder(subject, subject, key.public_key(), serial_number=1)
    builder = builder.not_valid_before(end - dt.timedelta(hours=1)).not_valid_after(end)
    return builder.sign(key, hashes.SHA256()).public_bytes(serialization.Encoding.PEM)


def remove_request(node: api.Node, *, force: bool = False) -> api.RemoveNodeRequest:
    return api.RemoveNodeRequest(node_id=node.id, force=force)


def update_request(node: api.Node, **fields: Any) -> api.UpdateNodeRequest:
    request = api.UpdateNodeRequest(node_id=node.id, node_version=node.meta.version, spec=node.spec)
    for name, value in fields.items():
        setattr(request.spec, name, value)
    return request


@pytest.fixture
async def worker(store: Store) -> api.Node:
    node = builders.node("w1")
    await put(store, node)
    return node


@pytest.fixture
async def down(store: Store) -> api.Node:
    node = builders.node("w2", state=api.NodeStatus.State.DOWN)
    await put(store, node)
    return node


# get


async def test_get_requires_existing_id(control: ControlServicer, worker: api.Node) -> None:
    response = await control.GetNode(api.GetNodeRequest(node_id=worker.id), None)
    assert worker == response.node
    assert INVALID_ARGUMENT == await call_error(control.GetNode(api.GetNodeRequest(), None))
    error = await call_error(control.GetNode(api.GetNodeRequest(node_id="w1"), None))
    assert (Status.NOT_FOUND, "node w1 not found") == error


async def test_responses_include_manager_status(
    control: ControlServicer, manager: api.Node, store: Store
) -> None:
    returned = [
        (await control.GetNode(api.GetNodeRequest(node_id=manager.id), None)).node,
        *(await control.ListNodes(api.ListNodesRequest(), None)).nodes,
    ]
    for node in returned:
        assert node.manager_status.leader
        assert "10.0.0.1:4242" == node.manager_status.addr
        assert api.RaftMemberStatus.Reachability.REACHABLE == node.manager_status.reachability
    stored = store.view().nodes.get(manager.id)
    assert stored is not None
    assert not stored.HasField("manager_status")


# list


async def test_list_requires_all_filters_to_match(
    control: ControlServicer, manager: api.Node, store: Store
) -> None:
    engine = api.NodeDescription(hostname="Box", engine={"labels": {"pool": "p"}})
    box = builders.node(labels={"rack": "r1"}, description=engine)
    pending = builders.node("new", spec={"membership": api.NodeSpec.Membership.PENDING})
    blank = api.Node(id=builders.new_id())
    await put(store, box, pending, blank)
    known = {manager.id: "manager", box.id: "box", pending.id: "pending", blank.id: "blank"}

    async def list_names(**filters: Any) -> list[str]:
        response = await control.ListNodes(api.ListNodesRequest(filters=filters), None)
        return sorted(known[node.id] for node in response.nodes)

    assert ["blank", "box", "manager", "pending"] == await list_names()
    assert ["box", "manager"] == await list_names(names=["Box", "m1"])
    assert [] == await list_names(names=["box"])
    assert ["box"] == await list_names(name_prefixes=["B"])
    assert ["box"] == await list_names(id_prefixes=[box.id[:20]])
    assert ["box"] == await list_names(labels={"pool": ""})
    assert ["box"] == await list_names(node_labels={"rack": "r1"})
    assert [] == await list_names(node_labels={"rack": "r1"}, labels={"pool": "q"})
    assert ["manager"] == await list_names(roles=[api.NodeRole.MANAGER])
    assert ["box", "manager"] == await list_names(
        memberships=[api.NodeSpec.Membership.ACCEPTED], names=["Box", "m1", "new"]
    )


# update


async def test_update_replaces_the_spec(control: ControlServicer, worker: api.Node) -> None:
    request = update_request(worker, availability=api.NodeSpec.Availability.DRAIN)
    request.spec.annotations.labels["a"] = "b"
    updated = (await control.UpdateNode(request, None)).node
    assert request.spec == updated.spec
    assert updated.meta.version.index > worker.meta.version.index


async def test_update_requires_id_version_and_spec(
    control: ControlServicer, worker: api.Node
) -> None:
    for field in ("node_id", "node_version", "spec"):
        request = update_request(worker)
        request.ClearField(field)
        assert INVALID_ARGUMENT == await call_error(control.UpdateNode(request, None))
    request = update_request(worker)
    request.node_id = "no"
    error = await call_error(control.UpdateNode(request, None))
    assert (Status.NOT_FOUND, "node no not found") == error


async def test_update_rejects_stale_version(control: ControlServicer, worker: api.Node) -> None:
    request = update_request(worker)
    await control.UpdateNode(request, None)
    error = await call_error(control.UpdateNode(request, None))
    assert (Status.UNKNOWN, "update out of sequence") == error


async def test_last_manager_cannot_be_demoted(control: ControlServicer, manager: api.Node) -> None:
    request = update_request(manager, desired_role=api.NodeRole.WORKER)
    message = "attempting to demote the last manager of the swarm"
    assert (PRECONDITION, message) == await call_error(control.UpdateNode(request, None))


async def test_promotion_is_rejected_in_single_manager_cluster(
    control: ControlServicer, worker: api.Node
) -> None:
    status, message = await call_error(
        control.UpdateNode(update_request(worker, desired_role=api.NodeRole.MANAGER), None)
    )
    assert PRECONDITION == status
    assert f"node {worker.id} cannot become a manager" in message


# remove


async def test_remove_requires_existing_id(control: ControlServicer) -> None:
    error = await call_error(control.RemoveNode(api.RemoveNodeRequest(), None))
    assert INVALID_ARGUMENT == error
    error = await call_error(control.RemoveNode(api.RemoveNodeRequest(node_id="no"), None))
    assert (Status.NOT_FOUND, "node no not found") == error


async def test_removing_ready_node_requires_force(
    control: ControlServicer, worker: api.Node, cluster: api.Cluster, store: Store
) -> None:
    message = f"node {worker.id} is not down and can't be removed"
    assert (PRECONDITION, message) == await call_error(
        control.RemoveNode(remove_request(worker), None)
    )
    await control.RemoveNode(remove_request(worker, force=True), None)
    assert store.view().nodes.get(worker.id) is None


async def test_manager_must_be_demoted_before_removal(
    control: ControlServicer, manager: api.Node
) -> None:
    message = (
        f"node {manager.id} is a cluster manager and is a member of the raft cluster. "
        "It must be demoted to worker before removal"
    )
    error = await call_error(control.RemoveNode(remove_request(manager, force=True), None))
    assert (PRECONDITION, message) == error


async def test_removed_node_is_blacklisted(
    control: ControlServicer, store: Store, cluster: api.Cluster, clock: FakeClock
) -> None:
    until = START + 3600
    pem = certificate(until=until)
    known = builders.node(state=api.NodeStatus.State.DOWN, certificate={"certificate": pem})
    unknown = builders.node(state=api.NodeStatus.State.DOWN, certificate={"certificate": b"x"})
    await put(store, known, unknown)
    for node in (known, unknown):
        await control.RemoveNode(remove_request(node), None)
    blacklist = store.view().clusters.find()[0].blacklisted_certificates
    assert until == blacklist[known.id].expiry.seconds
    assert not blacklist[unknown.id].HasField("expiry")


async def test_blacklist_entry_is_pruned_one_week_after_expiry(
    control: ControlServicer, store: Store, cluster: api.Cluster, clock: FakeClock
) -> None:
    nodes = [
        builders.node(
            state=api.NodeStatus.State.DOWN,
            certificate={"certificate": certificate(until=START + seconds)},
        )
        for seconds in (1, 3600)
    ]
    await put(store, *nodes)
    await control.RemoveNode(remove_request(nodes[0]), None)
    clock.advance(seconds=WEEK_SECONDS + 2)
    await control.RemoveNode(remove_request(nodes[1]), None)
    blacklist = store.view().clusters.find()[0].blacklisted_certificates
    assert [nodes[1].id] == list(blacklist)


async def test_node_with_many_tasks_can_be_removed(
    control: ControlServicer, store: Store, cluster: api.Cluster, down: api.Node
) -> None:
    big = api.TaskSpec(container=api.ContainerSpec(image="host", env=["A=" + 1000 * "x"]))
    running = {"node_id": down.id, "state": State.RUNNING, "spec": big}
    for _ in range(20):
        await put(store, *(builders.task(**running) for _ in range(100)))
    await control.RemoveNode(remove_request(down), None)
    states = {task.status.state for task in store.view().tasks.find()}
    assert ({State.ORPHANED}, None) == (states, store.view().nodes.get(down.id))


async def test_tasks_of_removed_node_are_orphaned(
    control: ControlServicer, store: Store, cluster: api.Cluster, down: api.Node
) -> None:
    running = builders.task(node_id=down.id, state=State.RUNNING)
    failed = builders.task(node_id=down.id, state=State.FAILED)
    elsewhere = builders.task(node_id="other", state=State.RUNNING)
    await put(store, running, failed, elsewhere)
    await control.RemoveNode(remove_request(down), None)
    tasks = store.view().tasks
    orphan = tasks.get(running.id)
    assert orphan is not None
    assert State.ORPHANED == orphan.status.state
    assert "Task belonged to a node that has been deleted" == orphan.status.message
    assert START == orphan.status.timestamp.seconds
    assert (failed, elsewhere) == (tasks.get(failed.id), tasks.get(elsewhere.id))


async def test_missing_cluster_is_internal_error(
    control: ControlServicer, down: api.Node, store: Store
) -> None:
    error = await call_error(control.RemoveNode(remove_request(down), None))
    assert (Status.INTERNAL, "could not fetch cluster object") == error
    assert store.view().nodes.get(down.id) is not None


async def test_second_manager_can_be_demoted(
    store: Store, clock: FakeClock, manager: api.Node
) -> None:
    second = builders.node("m2", role=api.NodeRole.MANAGER)
    await put(store, second)
    await store.update(lambda tx: _mark_reachable(tx, manager.id))
    members = SingleManager(manager.id)
    control = ControlServicer(store, clock, Random(0), members)
    request = update_request(second, desired_role=api.NodeRole.WORKER)
    updated = (await control.UpdateNode(request, None)).node
    assert api.NodeRole.WORKER == updated.spec.desired_role


@pytest.mark.parametrize(
    ("plugins", "reason"),
    [
        ([], "it does not run swarmd, and other implementations such as Docker Engine"),
        ([("Volume", "local"), ("Network", "overlay")], "it does not run swarmd"),
        ([("Engine", "supervisor")], "its host has no etcd 3.4 or newer on PATH"),
        ([("Store", "record"), ("Quorum", "etcd-3.4.23")], "swarmd is older than 0.8.0"),
        ([("Store", "task.build"), ("Quorum", "etcd-3.4.23")], ""),
    ],
)
async def test_promotion_requires_quorum_support(
    store: Store, clock: FakeClock, plugins: list[tuple[str, str]], reason: str
) -> None:
    worker = builders.node("w1")
    worker.description.engine.engine_version = "1"
    for kind, name in plugins:
        worker.description.engine.plugins.add(type=kind, name=name)
    await put(store, worker)
    members = SingleManager("m", reason="")
    control = ControlServicer(store, clock, Random(0), members)
    request = update_request(worker, desired_role=api.NodeRole.MANAGER)
    if reason:
        status, message = await call_error(control.UpdateNode(request, None))
        assert PRECONDITION == status
        assert f"node {worker.id} cannot become a manager: {reason}" in message
    else:
        promoted = (await control.UpdateNode(request, None)).node
        assert api.NodeRole.MANAGER == promoted.spec.desired_role


async def test_demotion_that_breaks_quorum_requires_force(
    store: Store, clock: FakeClock, manager: api.Node
) -> None:
    second = builders.node("m2", role=api.NodeRole.MANAGER)
    await put(store, second)
    control = ControlServicer(store, clock, Random(0), SingleManager(manager.id))
    request = update_request(second, desired_role=api.NodeRole.WORKER)
    status, message = await call_error(control.UpdateNode(request, MetadataContext()))
    assert Status.FAILED_PRECONDITION == status
    assert "only 0 of the 1 remaining managers can be reached" in message

    demoted = (await control.UpdateNode(request, MetadataContext(FORCE))).node
    assert (api.NodeRole.WORKER, False) == (demoted.role, demoted.HasField("manager_status"))
    assert api.IssuanceStatus.State.ROTATE == demoted.certificate.status.state


async def test_concurrent_demotions_keep_last_manager(
    store: Store, clock: FakeClock, manager: api.Node
) -> None:
    second = builders.node("m2", role=api.NodeRole.MANAGER)
    await put(store, second)
    await store.update(lambda tx: _mark_reachable(tx, manager.id))
    control = ControlServicer(store, clock, Random(0), SingleManager(manager.id))
    await control.UpdateNode(update_request(second, desired_role=api.NodeRole.WORKER), None)
    (last,) = (node for node in store.view().nodes.find() if node.id == manager.id)
    request = update_request(last, desired_role=api.NodeRole.WORKER)
    message = "attempting to demote the last manager of the swarm"
    assert (PRECONDITION, message) == await call_error(
        control.UpdateNode(request, MetadataContext(FORCE))
    )


class MetadataContext:
    """A call context with the given metadata."""

    def __init__(self, *metadata: tuple[str, str]) -> None:
        self._metadata = metadata

    def invocation_metadata(self) -> tuple[tuple[str, str], ...]:
        return self._metadata


def _mark_reachable(tx: WriteTx, node_id: str) -> None:
    node = tx.nodes.copy(node_id)
    node.manager_status.reachability = api.RaftMemberStatus.Reachability.REACHABLE
    tx.nodes.update(node)

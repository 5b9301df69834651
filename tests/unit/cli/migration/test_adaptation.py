"""Tests for adapting an imported swarm to a single manager."""

import pytest

from swarmd import api
from swarmd.cli.migration.adaptation import adapt
from swarmd.errors import CorruptStateError
from tests.support.objects import builders

MANAGER = api.NodeRole.MANAGER
RUNNING, SHUTDOWN = api.TaskState.RUNNING, api.TaskState.SHUTDOWN
COMPLETE, ORPHANED = api.TaskState.COMPLETE, api.TaskState.ORPHANED


@pytest.fixture
def swarm():
    """Return a swarm of two managers and a worker, each with a running task."""
    nodes = [
        builders.node("one", role=MANAGER, id="m1"),
        builders.node("two", role=MANAGER, id="m2", labels={"zone": "b"}),
        builders.node("three", id="w1", labels={"zone": "c"}),
    ]
    web = builders.service("web", replicas=3)
    tasks = [
        builders.task(web, id=f"on-{node.id}", node_id=node.id, state=RUNNING) for node in nodes
    ]
    return api.StoreSnapshot(
        clusters=[builders.cluster(root_ca=api.RootCA(ca_key=b"key"))],
        nodes=nodes,
        services=[web],
        tasks=tasks,
    )


def adapt_swarm(swarm):
    return adapt(swarm, "m1", "the files", 1000.0)


def get_notes(swarm) -> str:
    return "\n".join(map(str, adapt_swarm(swarm).notes))


def get_states(swarm) -> dict[str, tuple[int, int]]:
    return {
        task.id: (task.status.state, task.desired_state) for task in adapt_swarm(swarm).store.tasks
    }


def test_other_managers_are_removed_and_blacklisted(swarm):
    result = adapt_swarm(swarm)
    assert ["m1", "w1"] == [node.id for node in result.store.nodes]
    assert {"m2"} == set(result.cluster.blacklisted_certificates)
    assert "node m2 (two): this manager was removed (1 task replaced; labels zone=b)" in get_notes(
        swarm
    )


def test_only_tasks_on_managers_are_orphaned(swarm):
    orphaned = (ORPHANED, SHUTDOWN)
    assert {"on-m1": orphaned, "on-m2": orphaned, "on-w1": (RUNNING, RUNNING)} == get_states(swarm)


def test_finished_tasks_are_unchanged(swarm):
    swarm.tasks[0].status.state = COMPLETE
    assert (COMPLETE, RUNNING) == get_states(swarm)["on-m1"]


def test_standalone_containers_of_this_host_are_reported(swarm):
    for task in swarm.tasks:
        task.spec.attachment.container_id = task.id
    assert "container on-m1: has no service" in get_notes(swarm)
    assert "container on-w1" not in get_notes(swarm)


def test_worker_is_unchanged(swarm):
    before = swarm.nodes[2]
    assert before == adapt_swarm(swarm).store.nodes[1]


def test_pending_promotion_is_cancelled(swarm):
    swarm.nodes[2].spec.desired_role = MANAGER
    assert api.NodeRole.WORKER == adapt_swarm(swarm).store.nodes[1].spec.desired_role
    assert "was being promoted" in get_notes(swarm)


def test_source_is_not_modified(swarm):
    before = swarm.SerializeToString(deterministic=True)
    adapt_swarm(swarm)
    assert before == swarm.SerializeToString(deterministic=True)


def test_unsupported_networks_and_their_services_are_reported(swarm):
    front = builders.network("front", id="net1")
    ingress = builders.network("ingress")
    host = builders.network("host", labels={"com.docker.swarm.predefined": "true"})
    ingress.spec.ingress = True
    swarm.networks.extend([front, ingress, host])
    swarm.services[0].spec.task.networks.add(target="net1")
    swarm.services[0].spec.task.networks.add(target=host.id)
    swarm.services[0].endpoint.ports.add(published_port=80)
    assert 3 == len(adapt_swarm(swarm).store.networks)
    notes = get_notes(swarm)
    assert "network front (overlay): kept" in notes
    assert "no network driver for front" in notes
    assert "publish 80 with mode=host" in notes
    assert "network host" not in notes
    assert "network ingress" not in notes


def test_allocated_overlay_networks_are_supported(swarm):
    for number, name in enumerate(("ingress", "front")):
        ipam = {"driver": {}, "configs": [{"subnet": f"10.0.{number}.0/24"}]}
        network = builders.network(name, driver_state={"name": "overlay"}, ipam=ipam)
        network.spec.ingress = name == "ingress"
        swarm.networks.append(network)
        swarm.services[0].spec.task.networks.add(target=network.id)
    swarm.services[0].endpoint.ports.add(published_port=80)
    assert "front" not in get_notes(swarm)
    assert "mode=host" not in get_notes(swarm)


def test_unsupported_features_are_reported(swarm):
    cluster = swarm.clusters[0]
    cluster.root_ca.ca_key = b""
    cluster.fips = True
    cluster.spec.encryption_config.auto_lock_managers = True
    swarm.services[0].spec.task.generic.kind = "plugin"
    swarm.volumes.append(builders.volume("data"))
    swarm.volumes[0].spec.driver.name = "ebs"
    notes = get_notes(swarm)
    for expected in (
        "root CA: the key is missing",
        "FIPS mode: not enforced",
        "autolock: remains enabled",
        "uses the plugin runtime",
        "--csi-plugin ebs=SOCKET",
    ):
        assert expected in notes


def test_unknown_local_node_is_rejected(swarm):
    with pytest.raises(CorruptStateError, match="the files has no node m9"):
        adapt(swarm, "m9", "the files", 0.0)


def test_store_without_cluster_is_rejected(swarm):
    swarm.ClearField("clusters")
    with pytest.raises(CorruptStateError, match="the files contains no cluster"):
        adapt_swarm(swarm)

"""Pairing the two nodes of a host, and converting it."""

import pytest

from swarmd import api
from swarmd.api.protos.maintenance_pb2 import PairNodesRequest
from swarmd.errors import FailedPreconditionError
from swarmd.rules.runtime.anonymous_volumes import SERVICE_LABEL, describe
from tests.unit.manager.features.maintenance.paired_cluster import VOLUME, container
from tests.unit.manager.orchestrators.cluster import State
from workers.manager.dispatcher.messages import with_cluster_socket


@pytest.mark.parametrize("attached", [(), ("front",)])
async def test_pairing_neither_replaces_nor_adds_tasks(swarm, attached):
    agent = await swarm.deploy(container("agent", *attached, replicas=None))
    before = swarm.tasks(agent)
    await swarm.pair("a", "b")
    assert before == swarm.tasks(agent)
    web = await swarm.deploy(container("web", *attached, replicas=4))
    assert {"a-engine", "b-engine"} == {task.node_id for task in swarm.tasks(web)}


async def test_global_service_is_updated_once_per_host(swarm):
    agent = await swarm.deploy(container("agent", "front", replicas=None))
    await swarm.pair("a", "b")
    await swarm.transfer("back")
    await swarm.update(agent, lambda spec: spec.task.container.env.append("A=1"))
    await swarm.wait(60)
    assert ["a-engine", "b-engine"] == swarm.serving(agent)
    assert api.UpdateStatus.COMPLETED == swarm.get(agent).update_status.state
    await swarm.update(agent, lambda spec: setattr(spec.task.networks[0], "target", "back"))
    await swarm.wait(60)
    assert ["a-swarmd", "b-swarmd"] == [task.node_id for task in swarm.desired(agent)]


@pytest.mark.parametrize(
    "where", ["node.labels.disk==ssd", "node.id==b-engine", "node.id!=a-engine"]
)
@pytest.mark.parametrize("replicas", [1, None])
async def test_constraints_match_the_converted_host(swarm, where, replicas):
    db = await swarm.deploy(container("db", replicas=replicas, where=[where]))
    await swarm.pair("a", "b")
    await swarm.convert("a")
    await swarm.convert("b")
    await swarm.crash(db)
    await swarm.wait(10)
    assert ["b-swarmd"] == swarm.serving(db)
    labels = swarm.node("b-swarmd").spec.annotations.labels
    assert {"disk": "ssd", "swarmd.aliases": "b-engine"} == dict(labels)


async def test_pin_of_a_stopped_replica_follows_its_host(swarm):
    db = container("db", replicas=2, mounts=[VOLUME])
    db.spec.annotations.labels["swarmd.pin"] = "true"
    hosts = [node_id[0] for node_id in swarm.serving(await swarm.deploy(db))]
    await swarm.update(db, lambda spec: setattr(spec.replicated, "replicas", 0))
    await swarm.pair("a", "b")
    await swarm.convert("a")
    await swarm.convert("b")
    await swarm.update(db, lambda spec: setattr(spec.replicated, "replicas", 2))
    assert [f"{host}-swarmd" for host in hosts] == swarm.serving(db)


async def test_global_job_runs_once_per_host(swarm):
    await swarm.pair("a", "b")
    swarm.behaviour = lambda _: State.COMPLETE
    job = container("cleanup")
    job.spec.global_job.SetInParent()
    await swarm.deploy(job)
    await swarm.convert("a")
    await swarm.convert("b")
    await swarm.change(job, lambda service: service.spec.annotations.labels.update(a="1"))
    assert ["a-engine", "b-engine"] == [task.node_id for task in swarm.tasks(job)]


async def test_engine_counts_as_a_manager_while_its_partner_is_one(swarm):
    proxy = await swarm.deploy(container("proxy", "front", where=["node.role==manager"]))
    await swarm.pair("b", role=api.NodeRole.MANAGER)
    assert ["b-engine"] == swarm.serving(proxy)
    await swarm.change(swarm.node("b-swarmd"), lambda n: setattr(n, "role", api.NodeRole.WORKER))
    assert "swarmd.pair.manager" not in swarm.node("b-engine").spec.annotations.labels


@pytest.mark.parametrize(
    ("source", "labels", "expected"),
    [
        ("/var/run/docker.sock", {}, "/run/swarmd-pair-m.sock"),
        ("/run//docker.sock", {}, "/run/swarmd-pair-m.sock"),
        ("/run/proxy/docker.sock", {}, "/run/proxy/docker.sock"),
        ("/run/docker.sock", {"swarmd.docker-socket": "engine"}, "/run/docker.sock"),
    ],
)
def test_only_the_docker_socket_is_replaced(source, labels, expected):
    spec = {"container": {"image": "app", "mounts": [{"source": source}]}}
    task = api.Task(spec=spec, service_annotations={"labels": labels})
    assert expected == with_cluster_socket(task, "m").spec.container.mounts[0].source


async def test_host_with_unmoved_networks_is_not_converted(swarm):
    await swarm.deploy(container("web", "front", replicas=2))
    await swarm.pair("a")
    with pytest.raises(FailedPreconditionError, match=r"can run: web\. Run `swarmctl network move"):
        await swarm.convert("a")


async def test_standby_takes_over_if_its_partner_is_removed(swarm):
    agent = await swarm.deploy(container("agent", replicas=None))
    await swarm.pair("a")
    await swarm.delete(swarm.node("a-engine"))
    assert ["a-swarmd", "b-engine"] == swarm.serving(agent)


async def test_new_published_service_runs_after_the_last_engine_has_left(swarm):
    await swarm.pair("a", "b")
    await swarm.convert("a")
    await swarm.convert("b")
    assert 1 == len(swarm.serving(await swarm.deploy(container("web", port=80))))


async def test_second_ingress_network_is_encrypted_like_the_first(swarm):
    await swarm.change(
        swarm.network("ingress"), lambda n: n.spec.driver_config.options.update(encrypted="")
    )
    await swarm.pair("a")
    ingress = [network for network in swarm.store.view().networks.find() if network.spec.ingress]
    assert ["", ""] == [network.spec.driver_config.options.get("encrypted") for network in ingress]


@pytest.mark.parametrize(
    ("other", "error"),
    [("b-engine", "one must be a Docker Engine"), ("a-swarmd", "already paired")],
)
async def test_invalid_pair_is_rejected(swarm, other, error):
    await swarm.pair("a")
    with pytest.raises(FailedPreconditionError, match=error):
        await swarm.api.PairNodes(PairNodesRequest(first_id="b-engine", second_id=other), None)


@pytest.mark.parametrize("state", [State.COMPLETE, State.FAILED])
async def test_finished_global_service_does_not_run_again_on_a_converted_host(swarm, state):
    once = await swarm.deploy(container("once", replicas=None, restart={"condition": "NONE"}))
    for task in swarm.tasks(once):
        await swarm.report(task, state)
    await swarm.pair("a", "b")
    await swarm.convert("b")
    await swarm.wait(60)
    assert [state, state] == [task.status.state for task in swarm.tasks(once)]


@pytest.mark.parametrize(
    ("mounts", "name", "is_lost"),
    [([], "f" * 64, True), ([VOLUME], "f" * 64, False), ([VOLUME | {"source": ""}], "", True)],
)
async def test_anonymous_volume_is_a_risk(swarm, mounts, name, is_lost):
    db = await swarm.deploy(container("db", where=["node.hostname==a"], mounts=mounts))
    await swarm.pair("a", "b")
    found = {"Labels": {SERVICE_LABEL: db.id}, "Mounts": [{"Name": name, "Destination": "/data"}]}
    await swarm.change(swarm.node("a-swarmd"), lambda node: describe(node.description, [found]))
    risks = (await swarm.transfer(vacated_node_id="a-engine")).risks
    assert is_lost == any("anonymous volume at /data" in risk for risk in risks)

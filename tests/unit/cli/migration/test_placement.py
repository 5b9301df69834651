"""The import's prediction of where each service runs."""

from random import Random

import pytest

from swarmd import api
from swarmd.api.protos.import_plan_pb2 import ImportPlanRequest
from swarmd.cli.migration import placement
from swarmd.cli.migration.adaptation import adapt
from swarmd.cli.migration.source_cluster import has_docker_workers
from swarmd.common.clock import SystemClock
from tests.support.objects import builders
from tests.unit.manager.features.maintenance.paired_cluster import VOLUME, container
from workers import import_plan

OVERLAY = [("Network", "swarmd")]
MANAGER, RUNNING = api.NodeRole.MANAGER, api.TaskState.RUNNING


class Swarm:
    """The store of a Docker swarm whose manager is `m`."""

    def __init__(self):
        self.store = api.StoreSnapshot(clusters=[builders.cluster()])
        self.add_node("m", role=MANAGER)
        for number, name in enumerate(("ingress", "front")):
            ipam = {"configs": [{"subnet": f"10.0.{number}.0/24"}]}
            network = builders.network(name, id=name, driver_state={"name": "overlay"}, ipam=ipam)
            network.spec.ingress = name == "ingress"
            self.store.networks.append(network)

    def add_node(self, name, **fields):
        self.store.nodes.append(builders.node(name, id=name, **fields))
        self.store.nodes[-1].description.engine.plugins.add(type="Network", name="overlay")

    def run(self, service, *node_ids):
        self.store.services.append(service)
        for slot, node_id in enumerate(node_ids, 1):
            task = builders.task(service=service, node_id=node_id, state=RUNNING)
            task.slot = slot if service.spec.HasField("replicated") else 0
            self.store.tasks.append(task)

    async def preview(self, overlay=OVERLAY):
        store, has_engines = adapt(self.store, "m", "", 0).store, has_docker_workers(self.store)
        request = ImportPlanRequest(store=store, node_id="m", has_engines=has_engines)
        self.plan = await import_plan.plan(request, overlay, SystemClock(), Random(1))
        return list(placement.describe(self.plan, "m")), list(placement.find_problems(self.plan))


@pytest.fixture
def swarm():
    return Swarm()


@pytest.mark.parametrize("has_dead_worker", [False, True])
async def test_everything_runs_on_a_single_host(swarm, has_dead_worker):
    if has_dead_worker:
        swarm.add_node("w", state=api.NodeStatus.DOWN)
    never = {"condition": api.RestartPolicy.NONE}
    swarm.run(container("app", "front", replicas=2, restart=never), "m", "m")
    swarm.run(container("proxy", "front", port=80, replicas=None), "m")
    assert (["app: 2 to start on m", "proxy: 1 to start on m"], []) == await swarm.preview()
    assert {"swarmd"} == {network.driver_state.name for network in swarm.plan.store.networks}


async def test_only_subnets_that_the_host_uses_change(swarm):
    await swarm.preview([*OVERLAY, ("HostSubnet", "10.0.0.0/24")])
    subnets = {network.id: network.ipam.configs[0].subnet for network in swarm.plan.store.networks}
    assert {"ingress": "10.0.16.0/20", "front": "10.0.1.0/24"} == subnets
    assert swarm.plan.notes[0].startswith("network ingress: moves to 10.0.16.0/20")


async def test_tasks_of_the_manager_wait_for_the_paired_engine(swarm):
    swarm.add_node("w")
    swarm.run(container("app", "front", replicas=2), "m", "w")
    swarm.run(container("db", "front", mounts=[VOLUME]), "m")
    swarm.run(container("proxy", port=80, where=["node.role==manager"]), "m")
    paired = "1 to start on m once its Docker Engine is paired"
    lines = [f"app: 1 running on w, {paired}", f"db: {paired}", f"proxy: {paired}"]
    assert (lines, []) == await swarm.preview()
    assert {"m", "w"} == {node.id for node in swarm.plan.store.nodes}


@pytest.mark.parametrize(
    ("service", "problem"),
    [
        (container("db", where=["node.hostname==m2"]), "no node for 1 task: no suitable node"),
        (container("db", where=["node.hostname==m2"], replicas=None), "no node for 1 task"),
        (container("db", restart={"condition": api.RestartPolicy.NONE}), None),
        (container("db", mounts=[VOLUME]), "data stays behind"),
    ],
)
async def test_services_of_a_removed_manager(swarm, service, problem):
    swarm.add_node("m2", role=MANAGER)
    swarm.run(service, "m2")
    lines, problems = await swarm.preview()
    if problem is None:
        assert (["db: 1 to start on m"], []) == (lines, problems)
    else:
        assert problems[0].startswith(f"service db: {problem}")
        assert "docker node demote" in problems[0]


@pytest.mark.parametrize(
    ("spec", "overlay", "fix"),
    [
        ({}, [], "enable overlay networking"),
        ({"ipv6_enabled": True}, OVERLAY, "replace network front"),
        (
            {"driver_config": {"options": {"encrypted": ""}}},
            [*OVERLAY, ("NoWireGuard", "not installed: wg")],
            "install WireGuard on this host (not installed: wg)",
        ),
    ],
)
async def test_unusable_network_is_reported_with_its_fix(swarm, spec, overlay, fix):
    swarm.store.networks[1].spec.MergeFrom(api.NetworkSpec(**spec))
    swarm.run(container("app", "front"), "m")
    lines, (problem,) = await swarm.preview(overlay)
    assert ["app: 1 without a node"] == lines
    assert f"Fix: {fix}" in problem

"""Moving networks between Docker Engines and swarmd nodes."""

from ipaddress import IPv4Interface
from random import Random

import pytest

from swarmd import api
from swarmd.api import networks
from swarmd.errors import FailedPreconditionError, InvalidArgumentError
from swarmd.rules.networking.network_addresses import virtual_ip
from swarmd.store import Updated
from swarmd.store.durability import Durability, durability
from tests.unit.manager.features.maintenance.paired_cluster import VOLUME, container
from tests.unit.manager.orchestrators.cluster import State
from workers.manager.common.ipam.subnets import VXLAN_IDS
from workers.manager.control.networks import _remove

NEVER = {"condition": api.RestartPolicy.NONE}
MTU = "com.docker.network.driver.mtu"


def on_swarmd(node_ids):
    return [node_id.replace("engine", "swarmd") for node_id in node_ids]


@pytest.mark.parametrize("replicas", [5, None])
@pytest.mark.parametrize("attached", [("front", "back"), ()])
async def test_replicas_stay_on_their_hosts_in_both_directions(swarm, replicas, attached):
    web = await swarm.deploy(container("web", *attached, replicas=replicas, port=80, restart=NEVER))
    before = swarm.serving(web)
    await swarm.pair("a", "b")
    overlays = [n.id for n in swarm.store.view().networks.find() if networks.spans_nodes(n)]
    for _ in range(3):
        response = await swarm.transfer(*overlays)
        assert on_swarmd(before) == swarm.serving(web) == [c.to_node_id for c in response.changes]
        assert not (await swarm.transfer(*overlays)).changes
        await swarm.transfer(*overlays, to_engines=True)
        assert before == swarm.serving(web)
    assert web.spec == swarm.get(web).spec


async def test_moved_networks_get_addresses_that_the_engines_do_not_hold(swarm):
    web = await swarm.deploy(container("web", "front", "back", port=80))
    await swarm.pair("a", "b")
    before = [swarm.network(name) for name in ("ingress", "front", "back")]
    await swarm.transfer("front", "back")
    (task,) = swarm.running(web)
    both = [*before, *(item.network for item in task.networks)]
    assert 6 == len({network.ipam.configs[0].subnet for network in both})
    assert 6 == len({network.driver_state.options[VXLAN_IDS] for network in both})
    vips = [IPv4Interface(virtual_ip(vip)) for vip in swarm.get(web).endpoint.virtual_ips]
    assert [n.ipam.configs[0].subnet for n in both[3:]] == [str(vip.network) for vip in vips]


async def test_chosen_subnet_and_effective_mtu_are_kept(swarm):
    ipam = {"configs": [{"subnet": "10.9.0.0/24"}]}
    await swarm.add_network("own", ipam=ipam, driver_config={"options": {MTU: "1400"}})
    await swarm.pair("a")
    await swarm.transfer("own")
    moved = swarm.network("own")
    assert "10.9.0.0/24" == moved.ipam.configs[0].subnet
    assert ("swarmd", "1350") == (moved.driver_state.name, moved.driver_state.options[MTU])


@pytest.mark.parametrize(
    ("spec", "reason"),
    [
        ({"ipv6_enabled": True}, "IPv6"),
        ({"ipam": {"configs": [{"subnet": "192.168.0.0/16"}]}}, "192.168.1.0/24, which a host"),
        ({"ipam": {"configs": [{"subnet": f"10.{n}.0.0/24"} for n in (8, 9)]}}, "only one subnet"),
    ],
)
async def test_unsupported_network_stops_the_whole_move(swarm, spec, reason):
    await swarm.add_network("odd", **spec)
    await swarm.pair("a")
    with pytest.raises(InvalidArgumentError, match=f"network odd cannot move.*{reason}"):
        await swarm.transfer("front", "odd", force=True)
    assert "overlay" == swarm.network("front").driver_state.name


async def test_linked_networks_must_move_together(swarm):
    await swarm.add_network("data")
    await swarm.create(container("web", "front", "back"), container("db", "back", "data"))
    await swarm.pair("a", "b")
    with pytest.raises(FailedPreconditionError, match=r"back \(service web\), data \(service db\)"):
        await swarm.transfer("front")


async def test_other_networks_and_dry_runs_replace_nothing(swarm):
    web = await swarm.deploy(container("web", "front", port=80))
    before = swarm.running(web)
    await swarm.pair("a", "b")
    await swarm.transfer("back", "ingress")
    assert 1 == len((await swarm.transfer("front", dry_run=True)).changes)
    assert before == swarm.running(web)


async def test_data_on_an_unpaired_host_is_not_left_behind(swarm):
    db = await swarm.deploy(container("db", "back", replicas=2, mounts=[VOLUME], port=80))
    before = swarm.running(db)
    await swarm.pair("a")
    ports, data = (await swarm.transfer("back")).risks
    assert ports.startswith("b would no longer serve the published ports")
    assert data.startswith("service db would have no node: pinned to b")
    assert before == swarm.running(db)
    await swarm.transfer("back", force=True)
    assert ["a-swarmd"] == swarm.serving(db)
    await swarm.pair("b")
    assert ["a-swarmd", "b-swarmd"] == sorted(swarm.serving(db))


async def test_replica_without_data_leaves_an_unpaired_host(swarm):
    web = await swarm.deploy(container("web", "front", replicas=2))
    await swarm.pair("a")
    await swarm.transfer("front")
    assert ["a-swarmd", "a-swarmd"] == swarm.serving(web)


async def test_unreachable_engine_blocks_the_move(swarm):
    await swarm.deploy(container("agent", "front", replicas=None))
    await swarm.pair("a", "b")
    await swarm.disconnect("b-engine")
    (risk,) = (await swarm.transfer("front")).risks
    assert risk.startswith("the tasks of b could run twice")


async def test_running_job_and_standalone_container_block_the_move(swarm):
    job = container("backup", "back")
    job.spec.replicated_job.total_completions = job.spec.replicated_job.max_concurrent = 1
    spec = {"attachment": {"container_id": "c1"}, "networks": [{"target": "back"}]}
    await swarm.create(
        job, api.Task(id="t", node_id="a-engine", spec=spec, desired_state=State.RUNNING)
    )
    await swarm.pair("a", "b")
    risks = (await swarm.transfer("back")).risks
    assert ["container c1", "job backup"] == [risk.partition(" would")[0] for risk in risks]


@pytest.mark.parametrize("replicas", [2, None])
async def test_new_leader_completes_the_move_once_old_tasks_stop(swarm, replicas):
    db = await swarm.deploy(container("db", "back", replicas=replicas, mounts=[VOLUME]))
    await swarm.pair("a", "b")
    before, agents = swarm.serving(db), list(swarm.agents)
    swarm.ignores_stop = {task.id for task in swarm.running(db)}
    await swarm.stop()
    await swarm.transfer("back")
    await swarm.start_leader()
    await swarm.connect(*agents)
    assert before == swarm.serving(db)
    swarm.ignores_stop.clear()
    await swarm.wait(5)
    assert on_swarmd(before) == swarm.serving(db)


async def test_failing_replicas_keep_their_data_and_move_back_at_once(swarm):
    db = await swarm.deploy(container("db", "back", replicas=5, mounts=[VOLUME]))
    await swarm.pair("a", "b")
    before = swarm.serving(db)
    swarm.behaviour = lambda task: State.FAILED if "swarmd" in task.node_id else State.RUNNING
    await swarm.transfer("back")
    await swarm.wait(100)
    await swarm.transfer("back", to_engines=True)
    assert before == swarm.serving(db)


async def test_subnet_that_is_not_yet_released_costs_no_restart_attempt(swarm):
    db = await swarm.deploy(container("db", "back", restart=NEVER))
    await swarm.pair("a", "b")
    await swarm.transfer("back")
    await swarm.transfer("back", to_engines=True)
    (task,) = swarm.running(db)
    status = api.TaskStatus(state=State.REJECTED, err="invalid pool request: Pool overlaps with")
    await swarm.send(swarm.agents[task.node_id], task, status)
    await swarm.wait(10)
    assert [task.id] != [other.id for other in swarm.running(db)] != []


async def test_move_is_refused_if_it_cannot_be_saved(swarm):
    await swarm.pair("a")
    before = swarm.network("front")
    await swarm.transfer("front")
    change = Updated(object=swarm.network("front"), old=before)
    assert Durability.REQUIRED is durability(change, swarm.store.view())


async def test_move_does_not_spread_a_paused_update(swarm):
    web = await swarm.deploy(container("web", "front", replicas=3))
    await swarm.pair("a", "b")
    swarm.behaviour = lambda task: State.FAILED if task.spec.container.env else State.RUNNING
    await swarm.update(web, lambda spec: spec.task.container.env.append("BROKEN=1"))
    await swarm.wait(10)
    before = swarm.serving(web)
    await swarm.transfer("front")
    assert (2, on_swarmd(before)) == (len(before), swarm.serving(web))


@pytest.mark.parametrize("seed", range(8))
async def test_random_moves_run_each_replica_once_on_current_networks(swarm, seed):
    rng = Random(seed)
    db = await swarm.deploy(container("db", "back", replicas=2, mounts=[VOLUME]))
    agent = await swarm.deploy(container("agent", "front", replicas=None, port=80))
    await swarm.pair("a", "b")
    hosts = [task.node_id[0] for task in swarm.running(db)]
    for _ in range(12):
        running = [*swarm.running(db), *swarm.running(agent)]
        swarm.ignores_stop = {task.id for task in running if rng.random() < 0.5}
        await swarm.transfer(rng.choice(["front", "back"]), to_engines=rng.random() < 0.5)
        if rng.random() < 0.3:
            agents = rng.sample(sorted(swarm.agents), 4)
            await swarm.start_leader()
            await swarm.connect(*agents)
    swarm.ignores_stop.clear()
    await swarm.wait(5)
    assert hosts == [node_id[0] for node_id in swarm.nodes_of(db)]
    assert ["a", "b"] == [node_id[0] for node_id in swarm.nodes_of(agent)]
    for task in (*swarm.desired(db), *swarm.desired(agent)):
        of_node = [item.network for item in swarm.node(task.node_id).attachments]
        assert all(swarm.get(item.network) == item.network in of_node for item in task.networks)


async def test_only_the_unused_ingress_network_can_be_removed(swarm):
    web = await swarm.deploy(container("web", "front", port=80))
    await swarm.pair("a", "b")
    await swarm.transfer("front")
    used = swarm.get(web).endpoint.virtual_ips[0].network_id
    with pytest.raises(FailedPreconditionError, match="depends on it"):
        await swarm.store.update(lambda tx: _remove(tx, used))
    await swarm.store.update(lambda tx: _remove(tx, "ingress"))
    assert swarm.network("ingress") is None


@pytest.mark.parametrize("mode", [api.PortConfig.INGRESS, api.PortConfig.HOST])
async def test_port_with_an_address_stays_off_the_engines(swarm, mode):
    await swarm.join("c-swarmd")
    service = container("web", replicas=None, port=80)
    service.spec.endpoint.ports[0].publish_mode = mode
    service.spec.annotations.labels["swarmd.listen"] = "80/tcp=127.0.0.1"
    await swarm.settle()
    assert swarm.serving(await swarm.deploy(service)) == ["c-swarmd"]


async def test_port_with_an_address_blocks_the_move_to_the_engines(swarm):
    await swarm.pair("a", "b")
    await swarm.transfer("front")
    service = container("web", "front", port=80)
    service.spec.annotations.labels["swarmd.listen"] = "80/tcp=127.0.0.1"
    await swarm.deploy(service)
    (risk,) = (await swarm.transfer("front", to_engines=True)).risks
    assert "would open port 80/tcp of web on all addresses" in risk
    assert networks.driver(swarm.network("front")) == networks.NODES

"""A container runs until its replacement has an image."""

import pytest

from tests.unit.manager.orchestrators.cluster import State
from tests.unit.manager.orchestrators.scheduled_cluster import config, service, version
from workers.manager.orchestrators.enforcers.constraint_enforcer import unfit_tasks


@pytest.mark.parametrize("action", ["PAUSE", "CONTINUE", "ROLLBACK"])
@pytest.mark.parametrize("state", [State.PREPARING, State.REJECTED])
@pytest.mark.parametrize("mode", ["replicated", "global"])
async def test_old_tasks_outlast_a_slow_or_failed_pull(cluster, mode, state, action):
    await cluster.add_nodes("b")
    web = service(image="app", replicas=2, update=config(failure_action=action))
    getattr(web.spec, mode).SetInParent()
    old = set(cluster.desired_ids(await cluster.deploy(web)))
    await cluster.behave(v2=state)
    await cluster.update(web, version("v2"))
    for name in "ab":
        await cluster.set_node(name, availability="PAUSE")
        await cluster.set_node(name, availability="ACTIVE")
        await cluster.advance(60)
    assert old == {task.id for task in cluster.running(web)}


@pytest.mark.parametrize("parallelism", [0, 1, 3])
async def test_update_spreads_tasks_to_a_new_node(cluster, parallelism):
    web = service(image="app", replicas=4, update=config(parallelism=parallelism))
    await cluster.deploy(web)
    await cluster.add_nodes("b")
    await cluster.update(web, version("v2"))
    assert ["a", "a", "b", "b"] == sorted(cluster.locations(web))


@pytest.mark.parametrize("parallelism", [0, 1])
@pytest.mark.parametrize(
    "limit",
    [{"placement": {"max_replicas": 1}}, {"resources": {"reservations": {"memory_bytes": 100}}}],
)
async def test_task_takes_its_predecessors_place_in_a_full_cluster(cluster, limit, parallelism):
    await cluster.add_nodes("b")
    for node in map(cluster.node, "ab"):
        await cluster.change(node, lambda n: setattr(n.description.resources, "memory_bytes", 100))
    web = service(image="app", replicas=2, update=config(parallelism=parallelism), **limit)
    before = cluster.locations(await cluster.deploy(web))
    await cluster.behave(v2=State.PREPARING)
    await cluster.update(web, version("v2"))
    assert not any(unfit_tasks(cluster.store.view(), cluster.node(name)) for name in "ab")
    await cluster.behave()
    assert (before, ["v2", "v2"]) == (cluster.locations(web), cluster.versions(web))

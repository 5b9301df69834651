"""The services that share a directory run on one node, and move together."""

import pytest

from swarmd.api import tasks
from swarmd.errors import FailedPreconditionError
from tests.unit.manager.features.data.cluster import begin, report, step
from tests.unit.manager.orchestrators.cluster import State
from tests.unit.manager.orchestrators.scheduled_cluster import job, service
from workers.manager.features.data import move_steps

NAMED = {"swarmd.data-name": "db"}


def sharing(name, *constraints, replicas=1):
    result = service(name, labels=NAMED, placement={"constraints": constraints})
    result.spec.replicated.replicas = replicas
    return result


def hosts(cluster):
    return [task.node_id for task in cluster.store.view().tasks.find() if tasks.is_assigned(task)]


@pytest.mark.parametrize("host", "abc")
async def test_first_node_suits_every_service(cluster, host):
    await cluster.deploy(
        job("migrate", labels=NAMED),
        sharing("web", replicas=3),
        sharing("worker", f"node.id=={host}"),
    )

    assert hosts(cluster) == [host] * 5


async def test_replicas_without_constraints_are_not_spread(cluster):
    await cluster.deploy(sharing("web", replicas=3), sharing("worker", replicas=3))

    assert hosts(cluster) == hosts(cluster)[:1] * 6


async def test_services_and_a_waiting_job_move_together(cluster):
    await report(cluster, "b")
    waiting = job("backup", labels=NAMED | {"swarmd.depends-on": "web=completed"})
    await cluster.deploy(sharing("web", replicas=2), sharing("worker", "node.id!=a"), waiting)
    with pytest.raises(FailedPreconditionError, match="platform of worker"):
        await begin(cluster, "a")

    await begin(cluster, "c")
    await step(cluster, move_steps.stop)
    assert hosts(cluster) == []
    await step(cluster, move_steps.switch)

    assert hosts(cluster) == ["c"] * 4


async def test_renamed_service_waits_until_the_old_one_has_stopped(cluster):
    old = await cluster.deploy(sharing("old"))
    (task,) = cluster.tasks(old)
    cluster.ignores_stop.add(task.id)
    await cluster.delete(old)

    new = await cluster.deploy(sharing("new"))
    assert cluster.tasks(new)[0].status.err == "waiting for old to stop using the data"

    await cluster.report(task, State.SHUTDOWN)
    assert cluster.tasks(new)[0].node_id == task.node_id


async def test_shared_data_does_not_wait_for_a_removed_service(cluster):
    worker, web = (
        service(name, labels=NAMED | {"swarmd.shared-data": "true"}) for name in ("worker", "web")
    )
    (task,) = cluster.tasks(await cluster.deploy(worker))
    cluster.ignores_stop.add(task.id)
    await cluster.delete(worker)

    assert cluster.tasks(await cluster.deploy(web))[0].node_id == task.node_id

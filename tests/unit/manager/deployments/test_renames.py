"""A service that gets another name and keeps its volume."""

from swarmd.api import tasks
from tests.unit.manager.control_plane import State
from tests.unit.manager.deployments.stacks import member


def database(name):
    spec = member(name, 1, replicas=1)
    spec.task.container.image = "postgres"
    spec.task.container.mounts.add(type="VOLUME", source="data", target="/data")
    return spec


async def test_new_container_starts_on_the_same_node_after_the_old_one_has_exited(plane):
    await plane.run(database("db"))
    (old,) = plane.running(plane.service("db"))
    plane.ignore_stop("db")
    deployment = await plane.begin(database("pg"), prune=True)
    await plane.wait(3)
    assert [old.id] == [
        task.id for task in plane.store.view().tasks.find() if tasks.is_running(task)
    ]
    await plane.report(old, State.SHUTDOWN)
    await plane.finish(deployment)
    assert [old.node_id] == [task.node_id for task in plane.running(plane.service("pg"))]

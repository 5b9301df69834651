"""An update monitors its first batch before continuing."""

import pytest

from swarmd import api
from tests.support.objects import builders
from tests.unit.manager.orchestrators.cluster import Cluster, State
from tests.unit.manager.orchestrators.updates import begin, image, images

Update = api.UpdateStatus.UpdateState


def default_service(replicas, **fields):
    """Return a service without an update config."""
    return builders.service(replicas=replicas, **fields)


@pytest.mark.parametrize("order", [None, "START_FIRST", "STOP_FIRST"])
async def test_bad_version_affects_only_one_task(order):
    web = default_service(6)
    if order:
        web.spec.update.CopyFrom(api.UpdateConfig(parallelism=1, order=order))
    async with Cluster() as cluster:
        await begin(cluster, web)
        await cluster.update(web, image("bad"))
        (new,) = [task for task in cluster.running(web) if task.spec.container.image == "bad"]
        await cluster.advance(3)
        await cluster.report(new, State.FAILED)
        await cluster.advance(60)
        assert ["host"] * 5 == [i for i in images(cluster.running(web)) if i == "host"]
        assert Update.PAUSED == cluster.get(web).update_status.state


async def test_remaining_tasks_follow_after_monitor_period():
    async with Cluster() as cluster:
        await begin(cluster, web := default_service(6))
        await cluster.update(web, image("new"))
        initial = cluster.get(web).update_status
        watching = f"update in progress: watching {web.spec.annotations.name}.1 for 5 s"
        assert (Update.UPDATING, watching) == (initial.state, initial.message)
        await cluster.advance(4.9)
        assert 1 == images(cluster.running(web)).count("new")
        await cluster.advance(0.2)
        assert ["new"] * 6 == images(cluster.running(web))
        current = cluster.get(web).update_status
        assert "update in progress" == current.message
        assert initial.started_at == current.started_at
        await cluster.advance(5)
        assert Update.COMPLETED == cluster.get(web).update_status.state


async def test_new_leader_monitors_only_remaining_time():
    async with Cluster() as cluster:
        await begin(cluster, web := default_service(3))
        await cluster.update(web, image("new"))
        await cluster.advance(3)
        await cluster.start_leader()
        assert 1 == images(cluster.running(web)).count("new")
        await cluster.advance(2.1)
        assert ["new"] * 3 == images(cluster.running(web))


async def test_global_update_monitors_first_node():
    async with Cluster() as cluster:
        hosts = [builders.node(id=name, description={"hostname": f"host-{name}"}) for name in "ab"]
        web = builders.service("web")
        web.spec.ClearField("replicated")
        getattr(web.spec, "global").SetInParent()
        await cluster.create(*hosts)
        await begin(cluster, web)
        await cluster.update(web, image("new"))
        assert cluster.get(web).update_status.message.endswith(": watching web on host-a for 5 s")
        await cluster.advance(5.1)
        assert ["new"] * 2 == images(cluster.running(web))


async def test_rollback_does_not_monitor_first_batch():
    async with Cluster() as cluster:
        await begin(cluster, web := default_service(4))
        web = await cluster.update(web, image("new"))
        await cluster.advance(20)

        def roll_back(service):
            service.update_status.Clear()
            service.update_status.state = Update.ROLLBACK_STARTED
            service.spec.task.container.image = "host"
            service.spec_version.index += 1

        await cluster.change(web, roll_back)
        assert ["host"] * 4 == images(cluster.running(web))

"""An update of a service that says nothing of its updates watches its first batch."""

from swarmd import api
from tests.support import builders
from tests.unit.manager.orchestrators.cluster import Cluster, State
from tests.unit.manager.orchestrators.test_updater import begin, image, images

Update = api.UpdateStatus.UpdateState


def unspoken(replicas, **fields):
    """A service that says nothing of its updates."""
    return builders.service(replicas=replicas, **fields)


async def test_a_bad_version_costs_a_service_that_says_nothing_of_updates_one_task():
    async with Cluster() as cluster:
        await begin(cluster, web := unspoken(6))
        await cluster.update(web, image("bad"))
        (new,) = [one for one in cluster.running(web) if one.spec.container.image == "bad"]
        await cluster.advance(3)
        await cluster.report(new, State.FAILED)
        await cluster.advance(60)
        assert ["host"] * 5 == [i for i in images(cluster.running(web)) if i == "host"]
        assert Update.PAUSED == cluster.get(web).update_status.state


async def test_the_first_task_is_watched_and_then_the_others_follow_at_once():
    async with Cluster() as cluster:
        await begin(cluster, web := unspoken(6))
        await cluster.update(web, image("new"))
        begun = cluster.get(web).update_status
        watching = f"update in progress: watching {web.spec.annotations.name}.1 for 5 s"
        assert (Update.UPDATING, watching) == (begun.state, begun.message)
        await cluster.advance(4.9)
        assert 1 == images(cluster.running(web)).count("new")
        await cluster.advance(0.2)
        assert ["new"] * 6 == images(cluster.running(web))
        now = cluster.get(web).update_status
        assert "update in progress" == now.message
        assert begun.started_at == now.started_at
        await cluster.advance(5)
        assert Update.COMPLETED == cluster.get(web).update_status.state


async def test_a_new_leader_watches_the_first_task_no_longer_than_was_left():
    async with Cluster() as cluster:
        await begin(cluster, web := unspoken(3))
        await cluster.update(web, image("new"))
        await cluster.advance(3)
        await cluster.start_leader()
        assert 1 == images(cluster.running(web)).count("new")
        await cluster.advance(2.1)
        assert ["new"] * 3 == images(cluster.running(web))


async def test_a_service_on_each_node_watches_its_first_node():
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


async def test_a_way_back_watches_nobody():
    async with Cluster() as cluster:
        await begin(cluster, web := unspoken(4))
        web = await cluster.update(web, image("new"))
        await cluster.advance(20)

        def roll_back(own):
            own.update_status.Clear()
            own.update_status.state = Update.ROLLBACK_STARTED
            own.spec.task.container.image = "host"
            own.spec_version.index += 1

        await cluster.change(web, roll_back)
        assert ["host"] * 4 == images(cluster.running(web))

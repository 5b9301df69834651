"""Tasks whose version is older than their service's."""

import pytest

from swarmd import api
from tests.unit.manager.orchestrators.cluster import State
from tests.unit.manager.orchestrators.scheduled_cluster import (
    config,
    policy,
    service,
    version,
)


def release(name, order):
    def edit(spec):
        version(name)(spec)
        spec.update.CopyFrom(config(order))

    return edit


@pytest.mark.parametrize(
    ("failed", "expected"), [("v1", {"v3": State.READY}), ("v2", {"v1": State.RUNNING})]
)
async def test_crash_in_slot_with_two_old_tasks_does_not_bypass_stop_first(
    cluster, failed, expected
):
    web = service(replicas=2, update=config("START_FIRST", 2), restart=policy(delay=0))
    await cluster.deploy(web)
    await cluster.behave(v2=State.STARTING, v3=State.STARTING)
    await cluster.update(web, version("v2"))
    await cluster.update(web, release("v3", "STOP_FIRST"))

    def second_slot():
        return {task.spec.container.dir: task for task in cluster.desired(web) if task.slot == 2}

    cluster.ignores_stop = {task.id for task in second_slot().values()}
    await cluster.report(second_slot()[failed], State.FAILED)
    assert expected == {name: task.desired_state for name, task in second_slot().items()}
    cluster.ignores_stop.clear()
    await cluster.behave()
    assert ["v3", "v3"] == cluster.versions(web)


async def test_start_first_restart_of_old_version_stops_first_if_no_node_has_room(cluster):
    await cluster.add_nodes("b")
    web = await cluster.deploy(service(replicas=2, placement=api.Placement(max_replicas=1)))
    await cluster.behave(v2=State.STARTING)
    await cluster.update(web, release("v2", "STOP_FIRST"))

    def pause(stored):
        stored.spec.update.CopyFrom(config("START_FIRST"))
        stored.update_status.state = api.UpdateStatus.PAUSED

    await cluster.change(web, pause)
    await cluster.behave()
    old = cluster.running(web)[1]
    await cluster.replace(old)
    await cluster.advance(5)
    assert old.id not in cluster.desired_ids(web)
    assert ["v2", "v1"] == cluster.versions(web)

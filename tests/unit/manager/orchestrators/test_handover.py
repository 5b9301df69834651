"""When a new task starts, and when the task that it replaces stops."""

import pytest

from swarmd import api
from swarmd.api import times
from swarmd.rules.runtime import confinement
from swarmd.store import Created, Select
from tests.support.objects import builders
from tests.unit.manager.orchestrators.cluster import State
from tests.unit.manager.orchestrators.scheduled_cluster import (
    Update,
    config,
    job,
    policy,
    service,
    version,
)

MODES = pytest.mark.parametrize("replicas", [1, None], ids=["replicated", "global"])


def holds_volume(task):
    task.volumes.add(id="data")


def holds_device(task):
    task.assigned_generic_resources.add(named_resource_spec={"kind": "gpu", "value": "0"})


@MODES
@pytest.mark.parametrize("new_leader", [False, True])
async def test_host_process_runs_until_its_replacement_is_prepared(cluster, replicas, new_leader):
    web = await cluster.deploy(service(replicas=replicas))
    await cluster.behave(v2=State.PREPARING)
    await cluster.update(web, version("v2"))
    if new_leader:
        await cluster.start_leader()
    await cluster.set_node("a", state="UNKNOWN")
    await cluster.set_node("a", state="READY")
    await cluster.advance(100)
    assert ["v1"] == cluster.versions(web)
    await cluster.behave()
    assert ["v2"] == cluster.versions(web)
    assert {1} == set(cluster.max_running.values())


@pytest.mark.parametrize("claim", [holds_volume, holds_device])
async def test_task_with_an_exclusive_resource_stops_first(cluster, claim):
    web = await cluster.deploy(service())
    await cluster.change(cluster.running(web)[0], claim)
    await cluster.behave(v2=State.PREPARING)
    await cluster.update(web, version("v2"))
    assert [] == cluster.versions(web)


async def test_task_that_is_still_starting_is_stopped_at_once(cluster):
    await cluster.behave(v1=State.STARTING, v2=State.PREPARING)
    web = await cluster.deploy(service())
    await cluster.update(web, version("v2"))
    assert ["v2"] == [task.spec.container.dir for task in cluster.desired(web)]


async def test_prepared_task_of_a_superseded_version_does_not_stop_the_old_one(cluster):
    web = await cluster.deploy(service())
    await cluster.behave(v2=State.PREPARING)
    await cluster.update(web, version("v2"))
    await cluster.stop()
    await cluster.behave(v3=State.PREPARING)
    await cluster.update(web, version("v3"))
    await cluster.start_leader()
    assert ["v1"] == cluster.versions(web)
    await cluster.behave()
    assert ["v3"] == cluster.versions(web)


@MODES
async def test_waiting_replacement_takes_over_if_the_old_task_exits(cluster, replicas):
    web = await cluster.deploy(service(replicas=replicas))
    await cluster.behave(v2=State.PREPARING)
    await cluster.update(web, version("v2"))
    _, waiting = cluster.desired(web)
    await cluster.crash(web)
    assert [waiting.id] == cluster.desired_ids(web)
    await cluster.behave()
    assert ["v2"] == cluster.versions(web)


async def test_retry_of_a_rejected_replacement_also_leaves_the_old_task_running(cluster):
    update = config(failure_action="CONTINUE")
    web = await cluster.deploy(service(update=update, restart=policy(delay=5)))
    await cluster.behave(v2=State.REJECTED)
    await cluster.update(web, version("v2"))
    await cluster.advance(7)
    assert ["v1"] == cluster.versions(web)
    await cluster.behave()
    await cluster.advance(10)
    assert ["v2"] == cluster.versions(web)
    assert {1} == set(cluster.max_running.values())


async def test_replacement_that_loses_its_node_while_it_waits_is_placed_again(cluster):
    web = await cluster.deploy(service())
    await cluster.add_nodes("b", "c")
    await cluster.set_node("a", availability="PAUSE")
    await cluster.behave(b=State.PREPARING)
    await cluster.update(web, version("v2"))
    assert ["a", "b"] == [task.node_id for task in cluster.desired(web)]
    await cluster.set_node("b", state="DOWN")
    assert (["c"], ["v2"]) == (cluster.locations(web), cluster.versions(web))


@MODES
@pytest.mark.parametrize("grace", [0, 30])
async def test_stuck_task_blocks_its_slot_for_its_grace_period_and_a_minute(
    cluster, replicas, grace
):
    web = service(image="nginx", replicas=replicas)
    web.spec.task.container.stop_grace_period.CopyFrom(times.duration(grace))
    await cluster.deploy(web)
    cluster.ignores_stop.add(cluster.running(web)[0].id)
    await cluster.update(web, version("v2"))
    await cluster.advance(grace + 59.5)
    assert ["v1"] == cluster.versions(web)
    await cluster.advance(1)
    assert ["v1", "v2"] == cluster.versions(web)


@pytest.mark.parametrize("event", ["stops", "node is lost", "node is removed"])
async def test_replacement_starts_as_soon_as_the_old_task_cannot_be_running(cluster, event):
    web = await cluster.deploy(service(image="nginx"))
    cluster.ignores_stop.add(cluster.running(web)[0].id)
    await cluster.add_nodes("b")
    await cluster.set_node("a", availability="PAUSE")
    await cluster.update(web, version("v2"))
    assert [] == cluster.locations(web)
    if event == "stops":
        cluster.ignores_stop.clear()
        await cluster.settle()
    elif event == "node is lost":
        await cluster.set_node("a", state="DOWN")
    else:
        await cluster.delete(cluster.node("a"))
    assert ["b"] == cluster.locations(web)


@pytest.mark.parametrize("replicas", [2, None])
async def test_stuck_task_blocks_no_other_slot_or_service(cluster, replicas):
    await cluster.add_nodes("b")
    other = await cluster.deploy(service("other", image="nginx", replicas=replicas))
    web = await cluster.deploy(
        service(image="nginx", replicas=replicas, update=config("STOP_FIRST", 0))
    )
    cluster.ignores_stop = {cluster.running(web)[0].id, *cluster.desired_ids(other)}
    await cluster.update(other, version("v2"))
    await cluster.update(web, version("v2"))
    assert ["v1", "v2"] == cluster.versions(web)


@pytest.mark.parametrize("build", [service, job])
async def test_restart_without_a_delay_waits_for_a_task_that_may_still_run(cluster, build):
    web = await cluster.deploy(build(restart=policy(delay=0)))
    await cluster.behave(a=State.STARTING)
    await cluster.crash(web)
    (starting,) = cluster.desired(web)
    cluster.ignores_stop.add(starting.id)
    await cluster.add_nodes("b")
    await cluster.set_node("a", availability="DRAIN")
    assert [] == cluster.locations(web)
    await cluster.report(starting, State.FAILED)
    assert ["b"] == cluster.locations(web)


async def test_restart_without_a_delay_is_never_held_in_ready(cluster):
    web = await cluster.deploy(service())
    async with cluster.store.watch(Select(api.Task, {Created})) as watcher:
        await cluster.crash(web)
        seen = [
            event.object.desired_state
            for event in await watcher.next()
            if isinstance(event, Created)
        ]
    assert [State.RUNNING] == seen


async def test_restart_delays_run_independently(cluster):
    slow, fast = service("slow", restart=policy(delay=9)), service(restart=policy(delay=3))
    await cluster.deploy(slow, fast)
    await cluster.crash(slow)
    await cluster.crash(fast)
    await cluster.advance(2.9)
    assert ([], []) == (cluster.locations(slow), cluster.locations(fast))
    await cluster.advance(0.2)
    assert ([], ["a"]) == (cluster.locations(slow), cluster.locations(fast))
    await cluster.advance(6)
    assert ["a"] == cluster.locations(slow)


async def test_restart_delay_below_a_second_is_honored(cluster):
    web = await cluster.deploy(service(restart=policy(delay=0.5)))
    await cluster.crash(web)
    await cluster.advance(0.4)
    assert [] == cluster.locations(web)
    await cluster.advance(0.2)
    assert ["a"] == cluster.locations(web)


@pytest.mark.parametrize(("step", "starts_at_once"), [(-20, False), (-3600, True), (3600, True)])
async def test_new_leader_with_another_clock_does_not_wait_longer(cluster, step, starts_at_once):
    web = await cluster.deploy(service(restart=policy(delay=10)))
    await cluster.crash(web)
    await cluster.stop()
    cluster.clock.set(seconds=step)
    await cluster.start_leader()
    assert starts_at_once == bool(cluster.locations(web))
    await cluster.advance(31)
    assert ["a"] == cluster.locations(web)


@pytest.mark.parametrize(("seconds", "held"), [(0.5, None), (1.5, 1.5), (40, 40)])
async def test_time_spent_waiting_for_the_old_task_is_recorded(cluster, seconds, held):
    web = await cluster.deploy(service(image="nginx"))
    cluster.ignores_stop.add(cluster.running(web)[0].id)
    await cluster.update(web, version("v2"))
    await cluster.advance(seconds)
    cluster.ignores_stop.clear()
    await cluster.settle()
    label = cluster.running(web)[0].annotations.labels.get("swarmd.restart.held")
    assert (label and float(label)) == pytest.approx(held, abs=0.01)


@MODES
async def test_paused_update_does_not_restart_the_new_task_next_to_the_old(cluster, replicas):
    web = await cluster.deploy(service(replicas=replicas, update=config("START_FIRST")))
    (old,) = cluster.running(web)
    await cluster.behave(v2=State.FAILED)
    await cluster.update(web, version("v2"))
    await cluster.advance(30)
    assert (Update.PAUSED, [old.id]) == (cluster.update_state(web), cluster.desired_ids(web))


async def test_new_leader_ignores_the_waiting_task_of_a_removed_service(cluster):
    await cluster.crash(web := await cluster.deploy(service(restart=policy(delay=10))))
    await cluster.stop()
    await cluster.delete(web)
    await cluster.start_leader()
    assert {State.REMOVE} == {task.desired_state for task in cluster.tasks(web)}


@pytest.mark.parametrize(("step", "waits"), [(-30, True), (-31, False)])
async def test_delay_is_dropped_if_the_clock_went_back_by_more_than_any_backoff(
    cluster, step, waits
):
    web = await cluster.deploy(service(restart=policy(delay=10)))
    await cluster.stop()
    cluster.round_clock()
    waiting = builders.task(web, node_id="a", state=State.READY, desired_state=State.READY, slot=2)
    waiting.annotations.labels["swarmd.restart.delay"] = "10"
    await cluster.create(waiting)
    await cluster.change(web, lambda stored: setattr(stored.spec.replicated, "replicas", 2))
    cluster.clock.set(seconds=step)
    await cluster.start_leader()
    assert waits == (cluster.get(waiting).desired_state == State.READY)


DATA = {"swarmd.data-directory": "true"}
SANDBOX = {"swarmd.sandbox": "true"}
STATE = {"swarmd.state-directory": "db"}
SHARED = DATA | {"swarmd.shared-data": "true"}


@MODES
@pytest.mark.parametrize(
    ("old", "new", "overlaps"),
    [
        (DATA | SANDBOX, DATA | SANDBOX, False),
        (STATE | SANDBOX, STATE | SANDBOX, False),
        (DATA, DATA | SANDBOX, False),
        (DATA | SANDBOX, DATA, False),
        (DATA, DATA, False),
        (SANDBOX, SANDBOX, True),
        (SHARED, SHARED, True),
    ],
)
async def test_locked_data_overrides_start_first(cluster, replicas, old, new, overlaps):
    def edit(spec):
        version("v2")(spec)
        spec.annotations.labels.clear()
        spec.annotations.labels.update(new)

    await cluster.change(
        cluster.node("a"),
        lambda node: confinement.describe(node.description, list(confinement.Level), ""),
    )
    web = await cluster.deploy(service(replicas=replicas, labels=old, update=config("START_FIRST")))
    await cluster.behave(v2=State.STARTING)
    await cluster.update(web, edit)
    assert ["v1"] * overlaps == cluster.versions(web)
    await cluster.behave()
    assert ["v2"] == cluster.versions(web)
    if old == new:
        await cluster.behave(v2=State.STARTING)
        await cluster.replace(*cluster.running(web))
        await cluster.advance(2)
        assert ["v2"] * overlaps == cluster.versions(web)

"""Drains and restarts of single tasks follow the service's update settings."""

import pytest

from swarmd.api import services
from swarmd.errors import FailedPreconditionError
from swarmd.rules.lifecycle import moves
from tests.unit.manager.control_plane import Condition, State, job, next_release
from tests.unit.manager.features.maintenance.cluster import START_FIRST, STOP_FIRST, web


def hold_on(plane, node_id, state=State.STARTING):
    plane.behaviour = lambda task: state if task.node_id == node_id else State.RUNNING


async def release(plane):
    plane.behaviour = lambda task: State.RUNNING
    await plane.settle()


async def deploy_and_drain(plane, svc, state=State.STARTING):
    """Run the service on node a, then drain it while tasks on node b stay in `state`."""
    await plane.deploy(svc)
    await plane.connect("b")
    hold_on(plane, "b", state)
    old = plane.running(svc)
    await plane.set_availability("a", "DRAIN")
    return old


async def test_start_first_drain_keeps_the_task_until_its_replacement_runs(plane):
    svc = web()
    (old,) = await deploy_and_drain(plane, svc)
    await plane.wait(60)
    assert plane.serving(svc) == ["a"]
    assert plane.outcome(old).state is moves.State.MOVING
    await release(plane)
    assert plane.serving(svc) == ["b"]
    assert plane.outcome(old).state is moves.State.DONE
    assert not plane.get(svc).HasField("update_status")


@pytest.mark.parametrize(("parallelism", "left"), [(1, 3), (2, 2), (0, 0)])
async def test_stop_first_drain_follows_the_parallelism(plane, parallelism, left):
    svc = web(STOP_FIRST, parallelism, replicas=4)
    await deploy_and_drain(plane, svc)
    await plane.wait(30)
    assert plane.serving(svc) == ["a"] * left
    await release(plane)
    assert plane.serving(svc) == ["b"] * 4
    assert set(plane.max_running.values()) == {1}


async def test_drain_waits_for_the_update_delay(plane):
    svc = web(delay=20, replicas=2)
    await deploy_and_drain(plane, svc, State.RUNNING)
    await plane.wait(15)
    assert plane.serving(svc) == ["b", "a"]
    await plane.wait(10)
    assert plane.serving(svc) == ["b", "b"]


@pytest.mark.parametrize(("order", "left"), [(START_FIRST, 2), (STOP_FIRST, 1)])
async def test_failing_replacement_holds_the_drain_until_the_timeout(plane, order, left):
    svc = web(order, replicas=2, labels={"swarmd.drain-timeout": "1m"})
    await deploy_and_drain(plane, svc, State.FAILED)
    await plane.wait(50)
    assert plane.serving(svc) == ["a"] * left
    await plane.wait(30)
    assert plane.serving(svc) == []
    await release(plane)
    await plane.wait(320)
    assert plane.serving(svc) == ["b", "b"]


async def test_zero_timeout_stops_all_tasks_at_once(plane):
    svc = web(replicas=3, labels={"swarmd.drain-timeout": "0"})
    await deploy_and_drain(plane, svc)
    assert plane.serving(svc) == []
    assert [task.node_id for task in plane.desired(svc)] == ["b"] * 3


async def test_task_without_room_is_stopped_and_returns_with_its_node(plane):
    await plane.connect("b")
    svc = await plane.deploy(web(replicas=2, placement={"max_replicas": 1}))
    (old,) = (task for task in plane.running(svc) if task.node_id == "a")
    await plane.set_availability("a", "DRAIN")
    await plane.wait(5)
    outcome = plane.outcome(old)
    assert (outcome.state, plane.serving(svc)) == (moves.State.BLOCKED, ["b"])
    assert "max replicas" in outcome.error
    await plane.set_availability("a", "ACTIVE")
    assert sorted(plane.serving(svc)) == ["a", "b"]


async def test_drain_skips_a_node_without_the_files(plane):
    svc = await plane.deploy(web())
    await plane.connect("b", "c")
    plane.missing.add(("b", "/srv/v1"))
    await plane.set_availability("a", "DRAIN")
    assert plane.serving(svc) == ["c"]


async def test_drained_node_that_goes_down_is_handled_as_down(plane):
    svc = web(replicas=3)
    await deploy_and_drain(plane, svc)
    await plane.disconnect("a")
    await plane.wait(10)
    assert [task.node_id for task in plane.desired(svc)] == ["b"] * 3


async def test_replacement_does_not_wait_for_a_lost_destination(plane):
    svc = web(labels={"swarmd.node-loss": "never"})
    await deploy_and_drain(plane, svc)
    await plane.connect("c")
    await plane.disconnect("b")
    await plane.wait(10)
    assert plane.serving(svc) == ["c"]


async def test_at_most_one_service_is_drained_stop_first(plane):
    svc = web(labels={"swarmd.node-loss": "at-most-one"})
    await deploy_and_drain(plane, svc, State.RUNNING)
    assert plane.serving(svc) == ["b"]
    assert set(plane.max_running.values()) == {1}


async def test_new_leader_continues_and_waits_for_the_nodes_to_reconnect(plane):
    svc = web(replicas=2)
    await deploy_and_drain(plane, svc)
    await plane.report(plane.desired(svc)[1], State.RUNNING)
    await plane.start_leader()
    await plane.connect("a")
    await plane.report(plane.desired(svc)[-1], State.FAILED)
    await plane.wait(10)
    assert plane.serving(svc) == ["b", "a"], "b may still take the task"
    await plane.connect("b")
    await release(plane)
    await plane.wait(5)
    assert plane.serving(svc) == ["b", "b"]


async def test_activating_the_node_keeps_the_tasks_that_have_not_begun_to_move(plane):
    svc = web(replicas=3)
    await deploy_and_drain(plane, svc)
    await plane.set_availability("a", "ACTIVE")
    await release(plane)
    assert plane.serving(svc) == ["b", "a", "a"]


@pytest.mark.parametrize("order", [START_FIRST, STOP_FIRST])
@pytest.mark.parametrize("image", ["host", "redis"])
async def test_drain_during_a_paused_update_keeps_each_version(plane, order, image):
    svc = web(order, replicas=3)
    svc.spec.task.container.image = image
    await plane.deploy(svc)
    plane.behaviour = lambda task: (
        State.FAILED if task.spec.container.dir == "/srv/v2" else State.RUNNING
    )
    await plane.update(svc, next_release)
    assert services.update_paused(plane.get(svc))
    before = [task.slot for task in plane.running(svc)]
    await plane.connect("b")
    await plane.set_availability("a", "DRAIN")
    await plane.wait(700)
    after = [(task.slot, task.node_id, task.spec.container.dir) for task in plane.running(svc)]
    assert after == [(slot, "b", "/srv/v1") for slot in before]
    assert [task.slot for task in plane.desired(svc)] == [1, 2, 3]


async def test_drain_discards_the_stuck_task_of_a_paused_update(plane):
    def oversized_release(spec):
        next_release(spec)
        spec.task.resources.reservations.memory_bytes = 1 << 60

    svc = await plane.deploy(web())
    await plane.update(svc, oversized_release)
    await plane.change(svc, lambda stored: setattr(stored.update_status, "state", "PAUSED"))
    await plane.connect("b")
    await plane.set_availability("a", "DRAIN")
    await plane.wait(5)
    assert [(task.node_id, task.spec.container.dir) for task in plane.desired(svc)] == [
        ("b", "/srv/v1")
    ]


@pytest.mark.parametrize("clock_step", [0, -3600])
async def test_unfinished_replacement_cannot_be_restarted(plane, clock_step):
    svc = await plane.deploy(web(START_FIRST))
    (old,) = plane.running(svc)
    await plane.wait(5)
    plane.clock.set(seconds=clock_step)
    plane.behaviour = lambda task: State.RUNNING if task.id == old.id else State.PREPARING
    await plane.replace(old)
    (new,) = (task for task in plane.desired(svc) if task.id != old.id)
    with pytest.raises(FailedPreconditionError, match="still taking over"):
        await plane.replace(new)


@pytest.mark.parametrize("replicas", [2, None])
@pytest.mark.parametrize(("order", "overlap"), [(START_FIRST, 2), (STOP_FIRST, 1)])
async def test_restart_replaces_one_task_on_its_node(plane, replicas, order, overlap):
    await plane.connect("b")
    svc = await plane.deploy(web(order, replicas=replicas, restart={"condition": Condition.NONE}))
    old, other = plane.running(svc)
    await plane.replace(old)
    new, same = plane.running(svc)
    assert (moves.source_id(new), new.node_id, same) == (old.id, old.node_id, other)
    assert max(plane.max_running.values()) == overlap


async def test_restart_is_cancelled_if_the_replacement_fails(plane):
    svc = await plane.deploy(web())
    (old,) = plane.running(svc)
    plane.missing.add(("a", "/srv/v1"))
    await plane.replace(old)
    assert [task.id for task in plane.desired(svc)] == [old.id]
    assert plane.outcome(old) == moves.Outcome(
        moves.State.FAILED, "its replacement failed: dir: /srv/v1 is missing"
    )
    plane.missing.clear()
    await plane.replace(old)
    assert plane.outcome(old).state is moves.State.DONE


async def test_restart_stops_first_if_two_tasks_do_not_fit(plane):
    svc = await plane.deploy(web(placement={"max_replicas": 1}))
    (old,) = plane.running(svc)
    await plane.replace(old)
    await plane.wait(5)
    assert plane.outcome(old).state is moves.State.DONE


async def test_old_task_that_exits_during_a_move_is_not_restarted(plane):
    svc = web()
    (old,) = await deploy_and_drain(plane, svc)
    await plane.report(old, State.FAILED)
    assert [moves.source_id(task) for task in plane.desired(svc)] == [old.id]


async def test_task_of_a_job_cannot_be_replaced(plane):
    svc = await plane.deploy(job())
    with pytest.raises(FailedPreconditionError, match="replicated or global service"):
        await plane.replace(plane.running(svc)[0])

"""The pace of drains and restarts of single tasks, and how they end."""

from itertools import takewhile

import pytest

from swarmd import api
from swarmd.errors import FailedPreconditionError, NotFoundError
from swarmd.store import Committed, Select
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

TIMEOUT = {"swarmd.drain-timeout": "2s"}
ORDERS = pytest.mark.parametrize("order", ["START_FIRST", "STOP_FIRST"])


def web_service(order="START_FIRST", parallelism=1, delay=0, monitor=0, **fields):
    """Build a service with a stop grace period of 1 s, which timeouts include."""
    web = service(update=config(order, parallelism, delay, monitor), **fields)
    web.spec.task.container.stop_grace_period.FromSeconds(1)
    return web


async def drain(cluster, web, state=State.RUNNING):
    """Run the service on node a, then drain it while tasks on node b stay in `state`."""
    await cluster.deploy(web)
    old = cluster.running(web)
    await cluster.add_nodes("b")
    await cluster.behave(b=state)
    await cluster.set_node("a", availability="DRAIN")
    return old


async def request_rebalance(cluster, task, node_id):
    labels = {"swarmd.move": "rebalance", "swarmd.move-to": node_id}
    await cluster.change(task, lambda stored: stored.annotations.labels.update(labels))


def hold_new_tasks(cluster, web, state):
    old = cluster.desired_ids(web)
    cluster.behaviour = lambda task: State.RUNNING if task.id in old else state


async def skip(cluster, seconds):
    """Let time pass without running the timers on the way."""
    cluster.clock.advance(seconds=seconds)
    await cluster.settle()


def move_error(cluster, task):
    return cluster.get(task).annotations.labels.get("swarmd.move-error")


def moves_begun(cluster, web):
    """Return the slots that have or had a replacement."""
    moved = [task for task in cluster.tasks(web) if "swarmd.moved-from" in task.annotations.labels]
    return sorted({task.slot for task in moved})


# Requests


async def test_unknown_task_cannot_be_replaced(cluster):
    with pytest.raises(NotFoundError):
        await cluster.replace(builders.task())


async def test_task_without_a_service_cannot_be_replaced(cluster):
    await cluster.create(task := builders.task(state=State.RUNNING, node_id="a"))
    with pytest.raises(FailedPreconditionError, match="replicated or global service"):
        await cluster.replace(task)


async def test_task_that_has_a_successor_cannot_be_replaced(cluster):
    old = await cluster.crash(await cluster.deploy(service()))
    with pytest.raises(FailedPreconditionError, match="it has been shut down"):
        await cluster.replace(old)


async def test_task_on_a_down_node_cannot_be_replaced(cluster):
    web = await cluster.deploy(service())
    await cluster.set_node("a", state="DOWN")
    with pytest.raises(FailedPreconditionError, match="its node is down"):
        await cluster.replace(*cluster.running(web))


async def test_repeated_request_starts_one_move(cluster):
    web = await cluster.deploy(web_service())
    (old,) = cluster.running(web)
    hold_new_tasks(cluster, web, State.STARTING)
    await cluster.replace(old)
    before = cluster.tasks(web)
    await cluster.replace(old)
    assert (2, before) == (len(before), cluster.tasks(web))


@pytest.mark.parametrize("replicas", [1, None])
async def test_request_refills_a_slot_that_the_policy_gave_up(cluster, replicas):
    await cluster.add_nodes("b")
    web = await cluster.deploy(service(replicas=replicas, restart=policy("NONE")))
    before = cluster.locations(web)
    old = await cluster.crash(web)
    assert before[1:] == cluster.locations(web)
    await cluster.replace(old)
    assert before == cluster.locations(web)
    assert old.slot == cluster.running(web)[0].slot


async def test_refill_is_not_limited_by_placement_on_the_old_node(cluster):
    web = await cluster.deploy(service(restart=policy("NONE")))
    old = await cluster.crash(web)
    await cluster.add_nodes("b")
    await cluster.set_node("a", availability="PAUSE")
    await cluster.replace(old)
    assert ["b"] == cluster.locations(web)


async def test_failed_task_of_a_job_is_not_run_again_on_request(cluster):
    old = await cluster.crash(await cluster.deploy(job(restart=policy("NONE"))))
    with pytest.raises(FailedPreconditionError, match="replicated or global service"):
        await cluster.replace(old)


@pytest.mark.parametrize("stage", ["requested", "begun"])
async def test_new_leader_continues_a_restart(cluster, stage):
    web = await cluster.deploy(web_service())
    (old,) = cluster.running(web)
    hold_new_tasks(cluster, web, State.STARTING)
    if stage == "requested":
        await cluster.stop()
    await cluster.replace(old)
    await cluster.start_leader()
    await cluster.behave()
    (new,) = cluster.running(web)
    assert old.id == new.annotations.labels["swarmd.moved-from"]


async def test_new_leader_finishes_a_drain_whose_node_was_activated(cluster):
    await drain(cluster, web := web_service(), State.STARTING)
    await cluster.set_node("a", availability="ACTIVE")
    await cluster.start_leader()
    await cluster.behave()
    assert ["b"] == [task.node_id for task in cluster.running(web)]


async def test_memory_request_from_a_task_that_cannot_move_is_ignored(cluster):
    batch, web = job(), service()
    await cluster.deploy(batch, web)
    before = cluster.desired_ids(batch), cluster.desired_ids(web)
    for task in (*cluster.running(batch), *cluster.running(web)):
        await cluster.change(
            task, lambda stored: setattr(stored.status, "err", "restart requested: memory use is 2")
        )
    assert before[0] == cluster.desired_ids(batch)
    assert before[1] != cluster.desired_ids(web)


async def test_cancelled_memory_restart_is_not_repeated_without_a_new_request(cluster):
    web = await cluster.deploy(web_service())
    (old,) = cluster.running(web)
    hold_new_tasks(cluster, web, State.FAILED)
    await cluster.change(
        old, lambda stored: setattr(stored.status, "err", "restart requested: memory use is 2")
    )
    await cluster.advance(5)
    assert ([old.id], 2) == (cluster.desired_ids(web), len(cluster.tasks(web)))


# Handover


async def test_stop_first_move_keeps_the_old_task_until_the_new_one_is_prepared(cluster):
    await drain(cluster, web := web_service("STOP_FIRST"), State.PREPARING)
    assert ["a"] == cluster.locations(web)
    await cluster.behave(b=State.STARTING)
    assert [("b", State.STARTING)] == [
        (task.node_id, task.status.state) for task in cluster.desired(web)
    ]


@pytest.mark.parametrize(("order", "kept"), [("STOP_FIRST", []), ("START_FIRST", ["a"])])
@pytest.mark.parametrize("field", ["volumes", "assigned_generic_resources"])
async def test_exclusive_resource_is_released_first_unless_tasks_overlap(
    cluster, order, kept, field
):
    web = await cluster.deploy(web_service(order))
    (old,) = cluster.running(web)
    await cluster.change(old, lambda stored: getattr(stored, field).add())
    hold_new_tasks(cluster, web, State.PREPARING)
    await cluster.replace(old)
    assert kept == cluster.locations(web)


async def test_task_that_is_still_starting_is_replaced_at_once(cluster):
    await cluster.behave(a=State.STARTING)
    web = await cluster.deploy(web_service(replicas=2))
    old = cluster.desired(web)
    await cluster.replace(*old)
    assert [1, 2] == moves_begun(cluster, web)
    assert {task.id for task in old}.isdisjoint(cluster.desired_ids(web))


async def test_restart_returns_a_container_to_its_node(cluster):
    web = await cluster.deploy(web_service(image="nginx", replicas=2))
    await cluster.add_nodes("b")
    await cluster.replace(cluster.running(web)[0])
    assert ([1], ["a", "a"]) == (moves_begun(cluster, web), cluster.locations(web))


async def test_rebalance_moves_a_task_to_the_requested_node(cluster):
    web = await cluster.deploy(web_service())
    await cluster.add_nodes("b", "c")
    await request_rebalance(cluster, cluster.running(web)[0], "c")
    assert ["c"] == cluster.locations(web)


async def test_rebalance_is_cancelled_if_the_replacement_lands_on_the_same_node(cluster):
    web = await cluster.deploy(web_service())
    (old,) = cluster.running(web)
    await request_rebalance(cluster, old, "removed")
    assert [old.id] == cluster.desired_ids(web)
    assert {"swarmd.move-error": "no other node has room for it"} == cluster.get(
        old
    ).annotations.labels


async def test_rebalance_without_room_leaves_the_task_running(cluster):
    web = await cluster.deploy(web_service(placement={"max_replicas": 1}))
    (old,) = cluster.running(web)
    await request_rebalance(cluster, old, "removed")
    await cluster.advance(3)
    assert [old.id] == cluster.desired_ids(web)
    assert "its replacement did not start: no suitable node" in move_error(cluster, old)


@pytest.mark.parametrize("obstacle", ["paused", "constraint"])
async def test_restart_is_cancelled_if_stopping_the_task_would_free_no_room(cluster, obstacle):
    web = await cluster.deploy(web_service(placement={"constraints": ["node.labels.old!=yes"]}))
    (old,) = cluster.running(web)
    if obstacle == "paused":
        await cluster.set_node("a", availability="PAUSE")
    else:
        await cluster.change(
            cluster.node("a"), lambda node: node.spec.annotations.labels.update(old="yes")
        )
    await cluster.replace(old)
    await cluster.advance(3)
    assert [old.id] == cluster.desired_ids(web)
    assert move_error(cluster, old).startswith("its replacement did not start")


async def test_lack_of_room_is_final_only_two_seconds_after_the_last_node_change(cluster):
    await cluster.add_nodes("b")
    web = await cluster.deploy(web_service(replicas=2, placement={"max_replicas": 1}))
    await cluster.advance(10)
    await cluster.set_node("a", availability="DRAIN")
    await cluster.advance(1.5)
    assert ["a", "b"] == sorted(cluster.locations(web))
    await cluster.advance(1)
    assert ["b"] == cluster.locations(web)


@pytest.mark.parametrize(("availability", "expected"), [("ACTIVE", ["a", "b"]), ("PAUSE", ["b"])])
async def test_drain_waits_for_an_active_node_that_has_yet_to_reconnect(
    cluster, availability, expected
):
    await cluster.add_nodes("b")
    web = await cluster.deploy(web_service(replicas=2, placement={"max_replicas": 1}))
    await cluster.add_nodes("c", state="UNKNOWN", availability=availability)
    await cluster.set_node("a", availability="DRAIN")
    await cluster.advance(4)
    assert expected == sorted(cluster.locations(web))


@pytest.mark.parametrize(
    "other", [{"availability": "PAUSE"}, {"state": "DOWN"}, {"labels": {"old": "yes"}}]
)
async def test_drain_without_a_destination_stops_all_tasks_at_once(cluster, other):
    web = web_service(replicas=2, placement={"constraints": ["node.labels.old!=yes"]})
    await cluster.deploy(web)
    await cluster.add_nodes("b", **other)
    await cluster.set_node("a", availability="DRAIN")
    assert ([], 2) == (cluster.running(web), len(cluster.desired(web)))


async def test_drain_stops_pinned_replicas_at_once(cluster):
    await drain(cluster, web := web_service(replicas=2, labels={"swarmd.pin": "true"}))
    assert [] == cluster.running(web)
    await cluster.set_node("a", availability="ACTIVE")
    assert ["a", "a"] == cluster.locations(web)


async def test_drain_does_not_replace_a_task_that_is_never_restarted(cluster):
    await drain(cluster, web := web_service(restart=policy("NONE")))
    assert [] == cluster.desired(web)


async def test_drain_of_a_node_with_a_job_moves_only_the_service(cluster):
    batch = await cluster.deploy(job())
    await drain(cluster, web := web_service())
    await cluster.advance(3)
    assert (["a"], ["b"]) == (cluster.locations(batch), cluster.locations(web))


# Failures and timeouts


@ORDERS
async def test_rejected_replacement_is_retried_after_the_restart_delay(cluster, order):
    await drain(cluster, web := web_service(order, restart=policy(delay=4)), State.REJECTED)
    await cluster.behave()
    await cluster.advance(7.5)  # the first retry has been rejected too
    assert ["a"] == cluster.locations(web)
    await cluster.advance(2)
    assert ["b"] == cluster.locations(web)
    assert (2 if order == "START_FIRST" else 1) == max(cluster.max_running.values())


async def test_restart_is_cancelled_if_the_replacement_loses_its_node(cluster):
    web = await cluster.deploy(web_service())
    (old,) = cluster.running(web)
    await cluster.add_nodes("b")
    await cluster.behave(b=State.STARTING)
    await request_rebalance(cluster, old, "b")
    await cluster.set_node("b", state="DOWN")
    assert [old.id] == cluster.desired_ids(web)
    assert "its replacement failed: its node was lost" == move_error(cluster, old)


@pytest.mark.parametrize("replicas", [1, None])
@pytest.mark.parametrize(
    ("error", "expected"),
    [("", "it exited"), ("x" * 600, "x" * 476)],
    ids=["no error", "long error"],
)
async def test_cancelled_restart_records_the_failure(cluster, replicas, error, expected):
    web = await cluster.deploy(web_service(replicas=replicas))
    (old,) = cluster.running(web)
    hold_new_tasks(cluster, web, State.STARTING)
    await cluster.replace(old)
    status = {"state": State.FAILED, "err": error}
    await cluster.change(
        cluster.desired(web)[1], lambda new: new.status.MergeFrom(type(new.status)(**status))
    )
    assert [old.id] == cluster.desired_ids(web)
    assert f"its replacement failed: {expected}" == move_error(cluster, old)


async def test_replacement_takes_over_if_the_old_node_is_lost(cluster):
    web = await cluster.deploy(web_service())
    await cluster.add_nodes("b")
    await cluster.behave(b=State.STARTING)
    await request_rebalance(cluster, cluster.running(web)[0], "b")
    _, new = cluster.desired(web)
    await cluster.set_node("a", state="DOWN")
    await skip(cluster, 16)
    assert [new.id] == cluster.desired_ids(web)


async def test_drain_timeout_includes_the_update_delay_and_the_grace_period(cluster):
    web = web_service(replicas=2, delay=3, labels=TIMEOUT)
    await drain(cluster, web, State.STARTING)
    await cluster.advance(5.5)
    assert ["a", "a"] == cluster.locations(web)
    await cluster.advance(2)
    assert ["b", "b"] == [task.node_id for task in cluster.desired(web)]


async def test_progress_restarts_the_drain_timeout(cluster):
    await drain(cluster, web := web_service(replicas=3, labels=TIMEOUT), State.STARTING)
    for moved in (1, 2):
        await cluster.advance(2)
        starting = [task for task in cluster.desired(web) if task.status.state == State.STARTING]
        await cluster.report(*starting, State.RUNNING)
        assert ["b"] * moved + ["a"] * (3 - moved) == cluster.locations(web)


async def test_restarts_are_cancelled_after_ten_minutes_without_progress(cluster):
    web = await cluster.deploy(web_service(replicas=2, labels=TIMEOUT))
    first, second = cluster.running(web)
    hold_new_tasks(cluster, web, State.STARTING)
    await cluster.replace(first, second)
    await skip(cluster, 600.5)
    assert 3 == len(cluster.desired(web))
    await skip(cluster, 1.1)
    assert [first.id, second.id] == cluster.desired_ids(web)
    assert "its replacement did not start: timed out" == move_error(cluster, first)
    assert "timed out waiting for the service's other tasks" == move_error(cluster, second)


# Moves during an update


async def begin_stuck_update(cluster, **fields):
    """Run version v1 on node a, and start an update whose task never finishes starting."""
    web = await cluster.deploy(web_service(image="nginx", **fields))
    (old,) = cluster.running(web)
    await cluster.add_nodes("b")
    await cluster.behave(v2=State.STARTING)
    await cluster.update(web, version("v2"))
    return web, old


async def test_drain_leaves_a_slot_to_the_update_that_is_replacing_it(cluster):
    web, _ = await begin_stuck_update(cluster)
    await cluster.set_node("a", availability="DRAIN")
    await cluster.advance(3)
    assert ["v1"] == cluster.versions(web)
    await cluster.behave()
    assert (["v2"], []) == (cluster.versions(web), moves_begun(cluster, web))


async def test_drain_stops_the_old_task_if_the_update_takes_too_long(cluster):
    web, _ = await begin_stuck_update(cluster, labels=TIMEOUT)
    _, new = cluster.desired(web)
    await cluster.set_node("a", availability="DRAIN")
    await cluster.advance(4.5)
    assert [new.id] == cluster.desired_ids(web)


async def test_restart_is_cancelled_if_the_update_takes_too_long(cluster):
    web, old = await begin_stuck_update(cluster)
    await cluster.replace(old)
    await skip(cluster, 590)
    assert move_error(cluster, old) is None
    await skip(cluster, 20)
    assert "timed out waiting for the service's update" == move_error(cluster, old)
    assert (["v1"], 2) == (cluster.versions(web), len(cluster.desired(web)))


@pytest.mark.parametrize(("move", "serving"), [("drain", []), ("restart", ["a"])])
async def test_move_discards_the_stuck_task_of_a_paused_update(cluster, move, serving):
    web, old = await begin_stuck_update(cluster, labels=TIMEOUT)
    await cluster.change(web, lambda stored: setattr(stored.update_status, "state", Update.PAUSED))
    cluster.behaviour = lambda task: State.RUNNING if task.id == old.id else State.STARTING
    if move == "drain":
        await cluster.set_node("a", availability="DRAIN")
    else:
        await cluster.replace(old)
    await skip(cluster, 602)
    assert serving == cluster.locations(web)
    assert {"v1"} == {task.spec.container.dir for task in cluster.desired(web)}


async def test_move_after_a_placement_change_uses_the_current_spec(cluster):
    web = await cluster.deploy(web_service())
    await cluster.update(web, lambda spec: spec.task.placement.constraints.append("node.id!=x"))
    await cluster.replace(*cluster.running(web))
    assert ["node.id!=x"] == cluster.running(web)[0].spec.placement.constraints


# Pace


@pytest.mark.parametrize(("parallelism", "begun"), [(1, [1]), (2, [1, 2]), (0, [1, 2, 3])])
async def test_start_first_moves_follow_the_parallelism(cluster, parallelism, begun):
    await drain(cluster, web := web_service(parallelism=parallelism, replicas=3), State.STARTING)
    await cluster.advance(2)
    assert begun == moves_begun(cluster, web)


async def test_restart_goes_before_a_rebalance(cluster):
    web = await cluster.deploy(web_service(replicas=2))
    first, second = cluster.running(web)
    await cluster.add_nodes("b")
    hold_new_tasks(cluster, web, State.STARTING)
    await cluster.stop()
    await request_rebalance(cluster, first, "b")
    await cluster.replace(second)
    await cluster.start_leader()
    assert [2] == moves_begun(cluster, web)


@pytest.mark.parametrize(
    ("order", "move", "begun"),
    [
        ("STOP_FIRST", "rebalance", []),
        ("START_FIRST", "rebalance", [2]),
        ("STOP_FIRST", "restart", [2]),
    ],
)
async def test_unavailable_replica_delays_only_moves_that_cost_capacity(
    cluster, order, move, begun
):
    web = await cluster.deploy(web_service(order, replicas=2, restart=policy(delay=60)))
    await cluster.add_nodes("b")
    await cluster.crash(web)
    (healthy,) = cluster.running(web)
    if move == "restart":
        await cluster.replace(healthy)
    else:
        await request_rebalance(cluster, healthy, "b")
    assert begun == moves_begun(cluster, web)


async def test_replica_that_crashed_must_run_for_the_monitor_period_first(cluster):
    web = await cluster.deploy(web_service("STOP_FIRST", monitor=3, replicas=2))
    await cluster.add_nodes("b")
    await cluster.crash(web)
    await request_rebalance(cluster, cluster.running(web)[1], "b")
    await cluster.advance(2.5)
    assert [] == moves_begun(cluster, web)
    await cluster.advance(1)
    assert [2] == moves_begun(cluster, web)


async def test_healthy_replicas_need_no_monitor_period(cluster):
    await drain(cluster, web := web_service("STOP_FIRST", monitor=30, replicas=3))
    assert ["b"] * 3 == cluster.locations(web)


async def test_moving_replica_counts_once_against_the_parallelism(cluster):
    web = await cluster.deploy(web_service("STOP_FIRST", parallelism=2, replicas=3))
    await cluster.add_nodes("b")
    await cluster.behave(b=State.STARTING)
    for task in cluster.running(web):
        await request_rebalance(cluster, task, "b")
    assert [1, 2] == moves_begun(cluster, web)


async def test_replica_without_a_node_does_not_delay_a_move(cluster):
    web = await cluster.deploy(web_service("STOP_FIRST", replicas=2, placement={"max_replicas": 1}))
    await cluster.advance(3)
    (old,) = cluster.running(web)
    await request_rebalance(cluster, old, "b")
    assert [old.slot] == moves_begun(cluster, web)


async def test_delay_between_moves_ends_if_the_clock_is_set_back(cluster):
    await drain(cluster, web := web_service(delay=20, replicas=2))
    await cluster.advance(0.5)
    assert ["b", "a"] == cluster.locations(web)
    cluster.clock.set(seconds=-3600)
    await cluster.advance(1)
    assert ["b", "b"] == cluster.locations(web)


async def test_finished_drain_leaves_no_timer(cluster):
    await drain(cluster, web := web_service(replicas=2))
    await cluster.advance(3)
    assert (["b", "b"], None) == (cluster.locations(web), cluster.clock.next_deadline)


async def test_drain_that_times_out_in_a_paused_update_stops_the_task_in_one_commit(cluster):
    web, old = await begin_stuck_update(cluster, labels=TIMEOUT)
    await cluster.change(web, lambda stored: setattr(stored.update_status, "state", Update.PAUSED))
    await cluster.set_node("a", availability="DRAIN")
    async with cluster.store.watch(Select(api.Task)) as watcher:
        await skip(cluster, 10)
        commit = takewhile(lambda event: not isinstance(event, Committed), await watcher.next())
    assert old.id in [event.object.id for event in commit]


async def test_container_that_has_not_started_is_placed_anew(cluster):
    await cluster.behave(a=State.PREPARING)
    web = await cluster.deploy(web_service(image="nginx"))
    await cluster.replace(*cluster.desired(web))
    assert "swarmd.previous-node" not in cluster.desired(web)[0].annotations.labels

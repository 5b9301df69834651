"""The tasks of nodes that are down, drained or removed."""

import pytest

from swarmd import api
from swarmd.api import nodes
from swarmd.api.protos.node_loss_pb2 import Lease, Pause
from tests.unit.manager.orchestrators.cluster import State
from tests.unit.manager.orchestrators.scheduled_cluster import (
    config,
    job,
    policy,
    service,
    version,
)
from workers.manager.common.placement import data_homes

DELAY = "swarmd.node-loss.delay"
NEVER = {"swarmd.node-loss": "never"}
AT_MOST_ONE = {"swarmd.node-loss": "at-most-one"}


def movable_job(labels=None, **fields):
    return job(labels={"swarmd.node-loss": "replace"} | (labels or {}), **fields)


KINDS = pytest.mark.parametrize("build", [service, movable_job])


async def lose_node(cluster, deployed, **status):
    """Run a service on node a, add node b, mark a as down, and return the task."""
    await cluster.deploy(deployed)
    (task,) = cluster.desired(deployed)
    await cluster.add_nodes("b")
    await cluster.set_node("a", state="DOWN", **status)
    return task


def error(cluster, task):
    return cluster.get(task).status.err


def set_label(key, value):
    return lambda stored: stored.spec.annotations.labels.update({key: value})


@KINDS
@pytest.mark.parametrize("new_leader", [False, True])
async def test_task_is_replaced_exactly_when_the_delay_ends(cluster, build, new_leader):
    await cluster.advance(100)
    task = await lose_node(cluster, web := build(labels={DELAY: "30s"}, restart=policy(delay=0)))
    await cluster.advance(20)
    if new_leader:
        await cluster.start_leader()
    await cluster.advance(9.9)
    assert (["a"], "kept on a (down) for 30s") == (cluster.locations(web), error(cluster, task))
    await cluster.advance(0.2)
    assert (["b"], "") == (cluster.locations(web), error(cluster, task))


@pytest.mark.parametrize("step", [0, -3600])
async def test_new_leader_waits_at_most_one_delay(cluster, step):
    await lose_node(cluster, web := service(labels={DELAY: "10s"}))
    await cluster.stop()
    cluster.clock.set(seconds=step)
    await cluster.start_leader()
    await cluster.advance(9.9)
    assert ["a"] == cluster.locations(web)
    await cluster.advance(0.2)
    assert ["b"] == cluster.locations(web)


async def test_each_service_has_its_own_delay(cluster):
    slow = await cluster.deploy(service("slow", labels={DELAY: "20s"}))
    await lose_node(cluster, fast := service(labels={DELAY: "10s"}))
    await cluster.advance(10.1)
    assert (["a"], ["b"]) == (cluster.locations(slow), cluster.locations(fast))
    await cluster.advance(10)
    assert ["b"] == cluster.locations(slow)


async def test_global_task_does_not_keep_other_tasks_from_being_replaced(cluster):
    agent = await cluster.deploy(service("agent", replicas=None))
    await lose_node(cluster, web := service())
    await cluster.advance(16)
    assert (["a", "b"], ["b"]) == (cluster.locations(agent), cluster.locations(web))


async def test_change_to_a_down_node_does_not_restart_the_delay(cluster):
    await lose_node(cluster, web := service(labels={DELAY: "10s"}))
    await cluster.advance(6)
    await cluster.change(cluster.node("a"), set_label("rack", "2"))
    await cluster.advance(4.1)
    assert ["b"] == cluster.locations(web)


@KINDS
@pytest.mark.parametrize(("delay", "remaining"), [("5s", 0), ("20s", 10), ("2m", 110)])
async def test_changed_delay_applies_to_a_kept_task(cluster, build, delay, remaining):
    await lose_node(cluster, web := build(labels={DELAY: "1m"}, restart=policy(delay=0)))
    await cluster.advance(10)
    await cluster.change(web, set_label(DELAY, delay))
    if remaining:
        await cluster.advance(remaining - 0.1)
        assert ["a"] == cluster.locations(web)
        await cluster.advance(0.2)
    assert ["b"] == cluster.locations(web)


@pytest.mark.parametrize(("period", "delay"), [(1, 3), (0.5, 1.5), (60, 15), (0, 15)])
async def test_default_delay_is_at_most_three_heartbeat_periods(cluster, period, delay):
    (settings,) = cluster.store.view().clusters.find()
    await cluster.change(
        settings,
        lambda stored: stored.spec.dispatcher.heartbeat_period.FromMilliseconds(int(period * 1000)),
    )
    await lose_node(cluster, web := service())
    await cluster.advance(delay - 0.1)
    assert ["a"] == cluster.locations(web)
    await cluster.advance(0.2)
    assert ["b"] == cluster.locations(web)


@pytest.mark.parametrize(("labels", "node_id"), [({}, "b"), ({DELAY: "1m"}, "a")])
async def test_clean_shutdown_skips_only_the_default_delay(cluster, labels, node_id):
    await lose_node(cluster, web := service(labels=labels), message="node was shut down")
    assert [node_id] == cluster.locations(web)


@KINDS
async def test_drained_node_keeps_no_task_while_it_is_down(cluster, build):
    web = build(labels=NEVER if build is service else {DELAY: "1h"}, restart=policy(delay=0))
    await lose_node(cluster, web, availability="DRAIN")
    assert ["b"] == cluster.locations(web)


@KINDS
async def test_policy_never_explains_how_to_release_the_task(cluster, build):
    task = await lose_node(cluster, build(labels=NEVER))
    await cluster.advance(60)
    assert "kept on a (down); to replace it, drain or remove the node" == error(cluster, task)


@KINDS
async def test_pause_keeps_a_task_beyond_its_delay(cluster, build):
    await cluster.create(pause := Pause(id="pause"))
    task = await lose_node(cluster, web := build(restart=policy(delay=0)))
    await cluster.advance(60)
    assert "while rescheduling is paused" in error(cluster, task)
    await cluster.delete(pause)
    assert ["b"] == cluster.locations(web)


@KINDS
async def test_delay_continues_after_a_short_pause(cluster, build):
    await cluster.create(pause := Pause(id="pause"))
    task = await lose_node(cluster, web := build(restart=policy(delay=0)))
    await cluster.advance(5)
    await cluster.delete(pause)
    assert "kept on a (down) for 15s" == error(cluster, task)
    await cluster.advance(10.1)
    assert ["b"] == cluster.locations(web)


async def test_task_that_was_never_allowed_to_start_is_not_kept(cluster):
    web = await cluster.deploy(service(labels=NEVER, restart=policy(delay=5)))
    await cluster.crash(web)
    await cluster.add_nodes("b")
    await cluster.set_node("a", state="DOWN")
    await cluster.set_node("b", state="READY")
    (waiting,) = cluster.desired(web)
    assert "" == waiting.status.err


async def test_task_is_not_kept_on_a_node_that_violates_its_constraints(cluster):
    web = await cluster.deploy(
        service(labels=NEVER, placement={"constraints": ["node.labels.old!=yes"]})
    )
    await cluster.add_nodes("b")
    await cluster.change(cluster.node("a"), set_label("old", "yes"))
    await cluster.set_node("a", state="DOWN")
    assert ["b"] == cluster.locations(web)


@pytest.mark.parametrize(("holder", "node_id"), [("task", "a"), ("other", "b"), (None, "b")])
async def test_at_most_one_task_is_kept_only_while_it_holds_the_lease(cluster, holder, node_id):
    web = await cluster.deploy(service(labels=AT_MOST_ONE))
    (task,) = cluster.running(web)
    if holder:
        await cluster.create(Lease(id="web.1", task_id=task.id if holder == "task" else holder))
    await cluster.add_nodes("b")
    await cluster.set_node("a", state="DOWN")
    assert [node_id] == cluster.locations(web)


async def test_task_from_before_at_most_one_is_kept_because_it_has_no_lease(cluster):
    web = await cluster.deploy(service())
    await cluster.change(web, set_label("swarmd.node-loss", "at-most-one"))
    await cluster.add_nodes("b")
    await cluster.set_node("a", state="DOWN")
    await cluster.advance(100)
    (task,) = cluster.desired(web)
    assert "kept on a (down) because it has no lease and may still be running" == task.status.err


async def test_global_job_gives_up_on_a_node_after_the_delay(cluster):
    task = await lose_node(cluster, batch := job(per_node=True))
    await cluster.advance(14)
    assert task.id in cluster.desired_ids(batch)
    await cluster.advance(2)
    assert "a" not in [task.node_id for task in cluster.desired(batch)]


async def test_global_job_waits_for_a_node_that_was_shut_down(cluster):
    batch = job(per_node=True, labels={DELAY: "10s"})
    task = await lose_node(cluster, batch, message="node was shut down")
    await cluster.advance(60)
    assert task.id in cluster.desired_ids(batch)
    assert "" == error(cluster, task)


async def test_global_task_explains_that_it_waits_for_its_node(cluster):
    task = await lose_node(cluster, service(replicas=None))
    assert "pinned to a (down)" == error(cluster, task)


@pytest.mark.parametrize(
    ("fields", "flags"),
    [
        ({"labels": {"swarmd.pin": "true"}}, "--no-pin"),
        ({"placement": {"constraints": ["node.id==a"]}}, "--constraint-rm 'node.id==a'"),
    ],
)
async def test_pinned_task_names_the_command_that_releases_it(cluster, fields, flags):
    task = await lose_node(cluster, service(**fields))
    assert (
        f"pinned to a (down); to let it move without its files: swarmctl service update {flags} web"
    ) == error(cluster, task)


async def test_advice_for_a_lost_data_directory_keeps_the_option(cluster):
    task = await lose_node(cluster, service(labels={"swarmd.data-directory": "true"}))
    assert (
        "pinned to a (down); to use the files on a server: swarmctl data move --no-copy web.1 NODE;"
        " to start without them: swarmctl data move --empty web.1 NODE"
    ) == error(cluster, task)


@pytest.mark.parametrize(
    ("state", "message", "mark"),
    [
        ("DOWN", "heartbeat failure", {nodes.REBOOTING: "active"}),
        ("DOWN", "node was shut down", {}),
        ("DISCONNECTED", "node is shutting down", {}),
        ("UNKNOWN", "waiting for swarmd to start again", {}),
    ],
)
async def test_reboot_does_not_suggest_an_empty_directory(cluster, state, message, mark):
    await lose_node(cluster, service(labels={"swarmd.data-directory": "true"}))

    def reboot(node):
        node.status.CopyFrom(api.NodeStatus(state=state, message=message))
        node.spec.annotations.labels.update(mark)

    await cluster.change(cluster.store.view().nodes.get("a"), reboot)
    advice = data_homes.describe_wait(cluster.store.view(), "web.1", "a", "down")
    assert "it starts when the node is back" in advice
    assert "--empty" not in advice


async def test_container_is_not_pinned_by_a_constraint(cluster):
    web = service(image="nginx", placement={"constraints": ["node.id==a"]})
    task = await lose_node(cluster, web)
    await cluster.advance(16)
    assert task.id not in cluster.desired_ids(web)


@pytest.mark.parametrize("new_leader", [False, True])
async def test_running_task_of_a_drained_node_is_moved_instead_of_restarted(cluster, new_leader):
    web = await cluster.deploy(service(replicas=3, update=config("START_FIRST")))
    await cluster.add_nodes("b")
    await cluster.behave(b=State.STARTING)
    if new_leader:
        await cluster.stop()
    await cluster.set_node("a", availability="DRAIN")
    if new_leader:
        await cluster.start_leader()
    assert ["a"] * 3 == cluster.locations(web)
    assert 4 == len(cluster.desired(web))


async def test_starting_task_of_a_drained_node_is_restarted_without_a_delay(cluster):
    await cluster.behave(a=State.STARTING)
    web = await cluster.deploy(service(restart=policy(delay=60)))
    await cluster.add_nodes("b")
    await cluster.set_node("a", availability="DRAIN")
    assert ["b"] == cluster.locations(web)


async def test_task_of_a_removed_node_is_restarted_without_a_delay(cluster):
    web = await cluster.deploy(service(restart=policy(delay=60)))
    await cluster.add_nodes("b")
    await cluster.delete(cluster.node("a"))
    assert ["b"] == cluster.locations(web)


async def test_update_completes_around_a_kept_task(cluster):
    await lose_node(cluster, web := service(image="nginx", labels=NEVER))
    await cluster.update(web, version("v2"))
    assert [("b", "v2")] == [
        (task.node_id, task.spec.container.dir) for task in cluster.desired(web)
    ]


async def test_changed_delay_applies_to_a_slot_with_history(cluster):
    web = await cluster.deploy(service(replicas=3, labels={DELAY: "1m"}, restart=policy(delay=0)))
    for task in cluster.running(web):
        await cluster.report(task, State.FAILED)
    await cluster.add_nodes("b")
    await cluster.set_node("a", state="DOWN")
    await cluster.advance(10)
    await cluster.change(web, set_label(DELAY, "5s"))
    assert ["b"] * 3 == cluster.locations(web)


@pytest.mark.parametrize(
    ("built", "prefix"),
    [(service(), "kept on"), (job(), "kept on"), (service(replicas=None), "pinned to")],
    ids=["replicated", "job", "global"],
)
async def test_explanation_names_the_host(cluster, built, prefix):
    await cluster.change(
        cluster.node("a"), lambda node: setattr(node.description, "hostname", "db1")
    )
    assert error(cluster, await lose_node(cluster, built)).startswith(f"{prefix} db1 (down)")

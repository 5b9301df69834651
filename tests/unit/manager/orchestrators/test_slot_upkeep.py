"""Which slots are kept, refilled and cleared."""

import pytest

from swarmd.api import tasks
from swarmd.errors import UnavailableError
from tests.support.objects import builders
from tests.unit.manager.orchestrators.cluster import State
from tests.unit.manager.orchestrators.scheduled_cluster import config, policy, service, version


def scale(replicas):
    return lambda stored: setattr(stored.spec.replicated, "replicas", replicas)


def with_slot_in(field, image="host"):
    web = service(image=image, replicas=3)
    container = web.spec.task.container
    if field == "dir":
        container.dir = "/srv/{{.Task.Slot}}"
    else:
        getattr(container, field).append("N={{.Task.Slot}}")
    return web


@pytest.mark.parametrize(
    ("web", "kept"),
    [
        (service(replicas=3), [2, 3]),
        (with_slot_in("args", image="nginx"), [2, 3]),
        (with_slot_in("args"), [1, 2]),
        (with_slot_in("env"), [1, 2]),
        (with_slot_in("dir"), [1, 2]),
        (service(replicas=3, placement={"constraints": ["node.id==a"]}), [1, 2]),
        (service(replicas=3, image="nginx", labels={"swarmd.pin": "true"}), [1, 2]),
    ],
    ids=["plain", "container", "args", "env", "dir", "constraint", "pinned"],
)
async def test_scale_down_keeps_the_lowest_slots_if_their_numbers_matter(cluster, web, kept):
    cluster.behaviour = lambda task: State.STARTING if task.slot == 1 else State.RUNNING
    await cluster.deploy(web)
    await cluster.change(web, scale(2))
    assert kept == [task.slot for task in cluster.desired(web)]


@pytest.mark.parametrize(
    ("state", "kept"),
    [(State.PENDING, False), (State.ASSIGNED, True), (State.RUNNING, True), (State.FAILED, False)],
)
async def test_leftover_of_a_vacant_slot_is_deleted_unless_it_may_run(cluster, state, kept):
    web = service()
    leftover = builders.task(web, slot=7, node_id="a", state=state, desired_state=State.SHUTDOWN)
    cluster.ignores_stop.add(leftover.id)
    await cluster.deploy(leftover, web)
    remaining = [task.desired_state for task in cluster.tasks(web) if task.slot == 7]
    assert [State.REMOVE] * kept == remaining


async def test_new_leader_keeps_tasks_without_a_service_and_rewrites_nothing(cluster):
    await cluster.deploy(web := service(), removed := service("removed"))
    await cluster.crash(web)
    await cluster.delete(removed)
    await cluster.deploy(builders.task(state=State.RUNNING, node_id="a"))
    before = cluster.store.view().tasks.find()
    await cluster.start_leader()
    assert before == cluster.store.view().tasks.find()


async def test_task_that_is_assigned_to_a_node_that_just_went_down_is_replaced(cluster):
    await cluster.add_nodes("down", state="DOWN")
    web = service(
        labels={"swarmd.node-loss.delay": "0s"}, placement={"constraints": ["node.id==x"]}
    )
    (task,) = cluster.desired(await cluster.deploy(web))

    def assign(stored):
        stored.node_id, stored.status.state = "down", State.ASSIGNED

    await cluster.change(task, assign)
    assert not tasks.is_wanted(cluster.get(task))


async def test_global_task_is_created_when_a_node_gets_the_required_label(cluster):
    web = service(replicas=None, placement={"constraints": ["node.labels.web==yes"]})
    await cluster.deploy(web)
    await cluster.change(
        cluster.node("a"), lambda node: node.spec.annotations.labels.update(web="yes")
    )
    assert ["a"] == cluster.locations(web)


@pytest.mark.parametrize(
    ("constraint", "edit"),
    [
        ("node.role==manager", lambda node: setattr(node, "role", "MANAGER")),
        ("node.hostname==new", lambda node: setattr(node.description, "hostname", "new")),
        ("node.ip==10.0.0.9", lambda node: setattr(node.status, "addr", "10.0.0.9")),
    ],
)
async def test_global_task_is_created_when_a_node_changes_to_match(cluster, constraint, edit):
    web = await cluster.deploy(service(replicas=None, placement={"constraints": [constraint]}))
    await cluster.change(cluster.node("a"), edit)
    assert ["a"] == cluster.locations(web)


async def test_removed_global_service_gets_no_task_on_a_new_node(cluster):
    await cluster.deploy(web := service(replicas=None), other := service("other", replicas=None))
    await cluster.delete(web)
    await cluster.add_nodes("b")
    assert (1, ["a", "b"]) == (len(cluster.tasks(web)), cluster.locations(other))


async def test_removal_of_a_node_deletes_only_its_global_tasks(cluster):
    await cluster.deploy(web := service(), agent := service("agent", replicas=None))
    await cluster.delete(cluster.node("a"))
    assert ([], 2) == (cluster.tasks(agent), len(cluster.tasks(web)))


async def test_new_leader_stops_the_global_tasks_of_a_removed_node(cluster):
    await cluster.add_nodes("b", "c")
    await cluster.behave(a=State.STARTING, b=State.STARTING)
    web = await cluster.deploy(service(replicas=None))
    await cluster.stop()
    await cluster.delete(cluster.node("a"))
    await cluster.set_node("b", availability="DRAIN")
    await cluster.start_leader()
    assert ["c"] == [task.node_id for task in cluster.desired(web)]


@pytest.mark.parametrize("state", [State.PREPARING, State.STARTING])
async def test_node_change_does_not_disturb_the_move_of_a_global_task(cluster, state):
    order = "START_FIRST" if state == State.STARTING else "STOP_FIRST"
    web = await cluster.deploy(service(replicas=None, update=config(order)))
    (old,) = cluster.running(web)
    cluster.behaviour = lambda task: State.RUNNING if task.id == old.id else state
    await cluster.replace(old)
    before = cluster.desired_ids(web)
    await cluster.set_node("a", state="UNKNOWN")
    assert (2, before) == (len(before), cluster.desired_ids(web))


async def test_node_change_leaves_one_current_task_of_a_global_service(cluster):
    web = await cluster.deploy(service(replicas=None))
    (first,) = cluster.running(web)
    await cluster.create(builders.task(web, slot=0, node_id="a", state=State.RUNNING))
    await cluster.set_node("a", state="UNKNOWN")
    assert 1 == len(cluster.desired(web))
    assert first.spec == cluster.desired(web)[0].spec


@pytest.mark.parametrize(("uptime", "restarts"), [(4, 2), (6, 5)])
async def test_attempts_count_only_within_the_window(cluster, uptime, restarts):
    web = await cluster.deploy(service(restart=policy(delay=0, max_attempts=2, window=10)))
    for _ in range(5):
        await cluster.advance(uptime)
        if cluster.running(web):
            await cluster.report(*cluster.running(web), State.FAILED)
    assert restarts + 1 == len(cluster.tasks(web))


@pytest.mark.parametrize(
    ("status", "is_restarted"),
    [
        ({"message": "started (local restarts: 1)"}, False),
        ({"err": tasks.engine_lost_message("x")}, True),
    ],
)
async def test_window_counts_local_restarts_but_not_lost_engines(cluster, status, is_restarted):
    web = await cluster.deploy(service(restart=policy(delay=0, max_attempts=2, window=60)))
    (first,) = cluster.running(web)
    await cluster.change(first, lambda task: task.status.MergeFrom(type(task.status)(**status)))
    for _ in range(2):
        await cluster.advance(1)
        await cluster.crash(web)
    if is_restarted:
        await cluster.advance(1)
        await cluster.crash(web)
    assert is_restarted == bool(cluster.running(web))


@pytest.mark.parametrize("replicas", [1, None])
async def test_update_is_retried_after_a_failed_commit(cluster, replicas, monkeypatch):
    async def fail(*arguments):
        raise UnavailableError("no quorum")

    web = await cluster.deploy(service(replicas=replicas, update=config(delay=2)))
    await cluster.add_nodes("b")
    await cluster.change(web, scale(2) if replicas else lambda stored: None)
    await cluster.update(web, version("v2"))
    with monkeypatch.context() as patch:
        patch.setattr(cluster.store._backend, "commit", fail)
        await cluster.advance(3)
    assert ["v2", "v1"] == cluster.versions(web)
    await cluster.advance(10)
    assert ["v2", "v2"] == cluster.versions(web)


async def test_scale_down_removes_a_slot_with_two_tasks_first(cluster):
    web = await cluster.deploy(service(image="nginx", replicas=2, update=config("START_FIRST")))
    await cluster.behave(v2=State.STARTING)
    await cluster.update(web, version("v2"))
    await cluster.change(web, scale(1))
    assert {2} == {task.slot for task in cluster.desired(web)}


async def test_restart_counts_in_the_window_after_its_predecessor_was_reaped(cluster):
    web = await cluster.deploy(service(restart=policy(delay=0, max_attempts=1, window=60)))
    await cluster.delete(await cluster.crash(web))
    await cluster.advance(1)
    await cluster.crash(web)
    assert [] == cluster.desired(web)


async def test_new_leader_handles_a_removed_node_and_a_new_one_together(cluster):
    web = await cluster.deploy(service(replicas=None))
    await cluster.stop()
    await cluster.delete(cluster.node("a"))
    await cluster.add_nodes("b")
    await cluster.start_leader()
    assert ["b"] == cluster.locations(web)


async def test_restart_after_a_lost_engine_does_not_repeat_an_attempt_in_the_window(cluster):
    web = await cluster.deploy(service(restart=policy(delay=0, max_attempts=2, window=60)))
    for error in ("", tasks.engine_lost_message("x"), ""):
        await cluster.advance(1)
        await cluster.change(
            *cluster.running(web), lambda task, error=error: setattr(task.status, "err", error)
        )
        await cluster.crash(web)
    assert ["a"] == cluster.locations(web)

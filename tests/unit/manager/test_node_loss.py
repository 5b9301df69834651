"""Node-loss policies, leases and the rescheduling pause, with the real manager components."""

from random import Random

import pytest

from swarmd import api
from swarmd.api import nodes, tasks
from swarmd.api.protos.node_loss_pb2 import Lease, RenewLeasesRequest, ResumeReschedulingRequest
from swarmd.errors import FailedPreconditionError, InvalidArgumentError
from swarmd.rules.lifecycle import shutdown
from swarmd.store import by
from tests.unit.manager.control_plane import (
    Condition,
    ControlPlane,
    State,
    job,
    next_release,
    service,
)
from workers.manager.control.server import ControlServicer
from workers.manager.dispatcher.mass_failure import is_mass_failure
from workers.simulation.leader import NoMembers

AT_MOST_ONE = {"swarmd.node-loss": "at-most-one"}


@pytest.fixture
async def plane():
    async with ControlPlane() as plane:
        await plane.start_leader()
        await plane.connect("a")
        yield plane


def control(plane):
    return ControlServicer(plane.store, plane.clock, Random(0), NoMembers())


async def deploy_on_a(plane, labels, **settings):
    """Run a service on node a, then add nodes b and c."""
    db = await plane.deploy(service(labels=labels, **settings))
    await plane.connect("b", "c")
    return db


async def change_leader(plane):
    names = list(plane.agents)
    await plane.start_leader()
    await plane.connect(*names)


async def renew(plane, task, *, released=()):
    """Request a task's lease, and return the reason for a refusal or "" if it is granted."""
    agent = plane.agents[task.node_id]
    request = RenewLeasesRequest(
        session_id=agent.session_id, task_ids=[task.id], released_task_ids=released
    )
    response = await plane.dispatcher.node_loss.RenewLeases(request, agent.context)
    await plane.settle()
    return "" if task.id in response.granted_task_ids else response.refusals[task.id]


def is_paused(plane):
    return bool(len(plane.store.view().pauses))


# Policies


def global_job():
    return job(mode="global_job")


async def mark_down(plane, name):
    """Mark a node as down at once, as the host probes do."""
    del plane.agents[name]
    plane.dispatcher._expire_now(name)
    await plane.settle()
    assert nodes.is_down(plane.node(name))


@pytest.mark.parametrize("build", [service, job, global_job])
@pytest.mark.parametrize("returns", [True, False])
async def test_task_is_kept_without_traffic_for_15_seconds_by_default(plane, build, returns):
    deployed = await plane.deploy(build())
    (task,) = plane.running(deployed)
    await plane.connect("b", "c")
    await mark_down(plane, "a")
    await plane.wait(10)
    await plane.advance(4)
    assert tasks.is_unreachable(plane.get(task))
    if returns:
        await plane.connect("a")
    await plane.wait(5)
    assert returns == tasks.is_wanted_job(plane.get(task))
    assert not (returns and tasks.is_unreachable(plane.get(task)))


@pytest.mark.parametrize(("build", "expected"), [(service, ["b"]), (job, [])])
async def test_task_without_restarts_is_replaced_only_once_it_is_orphaned(plane, build, expected):
    definition = build()
    definition.spec.task.restart.condition = Condition.NONE
    deployed = await plane.deploy(definition)
    (task,) = plane.running(deployed)
    await plane.connect("b")
    await mark_down(plane, "a")
    await plane.wait(120)
    assert "b" not in plane.nodes_of(deployed)
    await plane.report(task, State.ORPHANED)
    await plane.wait(10)
    assert expected == plane.nodes_of(deployed)


@pytest.mark.parametrize("build", [service, job])
async def test_service_can_opt_in_to_immediate_replacement(plane, build):
    definition = build()
    definition.spec.task.restart.condition = Condition.ON_FAILURE
    definition.spec.annotations.labels["swarmd.node-loss"] = "replace"
    definition.spec.annotations.labels["swarmd.node-loss.delay"] = "0s"
    deployed = await plane.deploy(definition)
    await plane.connect("b")
    await mark_down(plane, "a")
    assert ["b"] == plane.nodes_of(deployed)


async def test_kept_task_counts_toward_the_concurrency_of_its_job(plane):
    migrate = job()
    migrate.spec.task.restart.condition = Condition.NONE
    migrate.spec.replicated_job.max_concurrent = 1
    migrate.spec.replicated_job.total_completions = 2
    await plane.deploy(migrate)
    await plane.connect("b")
    await mark_down(plane, "a")
    assert 1 == len(plane.tasks(migrate))
    await plane.wait(15)
    assert ["b"] == plane.nodes_of(migrate)


@pytest.mark.parametrize("new_leader", [False, True])
async def test_announced_restart_keeps_tasks_for_90_seconds(plane, new_leader):
    db = await deploy_on_a(plane, {"swarmd.node-loss.delay": "0s"})
    agent = plane.agents.pop("a")
    agent.context.metadata = (shutdown.RESTART,)
    await agent.heartbeat()
    await agent.report()  # a call that was still in flight
    if new_leader:
        await change_leader(plane)
    await plane.wait(85)
    (task,) = plane.running(db)
    assert (task.node_id, tasks.is_unreachable(task)) == ("a", False)
    assert not nodes.can_take_tasks(plane.node("a"))
    await plane.wait(10)
    assert ["b"] == plane.nodes_of(db)


async def test_announced_restart_ends_with_the_next_session(plane):
    await deploy_on_a(plane, {})
    plane.agents["a"].context.metadata = (shutdown.RESTART,)
    await plane.agents["a"].heartbeat()
    await plane.connect("a")
    assert nodes.is_ready(plane.node("a"))
    await plane.disconnect("a")
    assert nodes.is_down(plane.node("a"))


async def test_standby_of_an_update_is_not_started_next_to_a_kept_task(plane):
    db = await deploy_on_a(plane, {"swarmd.node-loss": "never"})
    del plane.agents["a"]  # it never prepares the new task
    await plane.update(db, next_release)
    assert ["a", "a"] == [task.node_id for task in plane.desired(db)]
    await plane.change(plane.node("a"), lambda node: setattr(node.status, "state", "DOWN"))
    await plane.wait(10)
    allowed_to_run = [task for task in plane.desired(db) if task.desired_state == State.RUNNING]
    assert 1 == len(allowed_to_run)


@pytest.mark.parametrize("new_leader", [False, True])
async def test_task_is_replaced_after_the_delay(plane, new_leader):
    db = await deploy_on_a(plane, {"swarmd.node-loss.delay": "1m"})
    await plane.disconnect("a")
    await plane.wait(45)
    if new_leader:
        await change_leader(plane)
    assert ["a"] == plane.nodes_of(db)
    assert "kept on a (down) for 1m" == plane.desired(db)[0].status.err
    await plane.wait(15)
    assert ["b"] == plane.nodes_of(db)


async def test_delay_starts_over_after_the_node_returns(plane):
    db = await deploy_on_a(plane, {"swarmd.node-loss.delay": "1m"})
    (task,) = plane.running(db)
    for _ in range(3):
        await plane.disconnect("a")
        await plane.wait(40)
        await plane.connect("a")
    assert [task.id] == [task.id for task in plane.tasks(db)]


@pytest.mark.parametrize("release", ["drain", "remove", "update"])
async def test_task_is_never_replaced_until_the_operator_acts(plane, release):
    db = await deploy_on_a(plane, {"swarmd.node-loss": "never"})
    await plane.disconnect("a")
    await change_leader(plane)
    await plane.wait(600)
    assert ["a"] == plane.nodes_of(db)
    if release == "drain":
        drain = api.NodeSpec.Availability.DRAIN
        await plane.change(plane.node("a"), lambda node: setattr(node.spec, "availability", drain))
    elif release == "remove":
        await control(plane).RemoveNode(api.RemoveNodeRequest(node_id="a"), None)
    else:
        await plane.update(db, lambda spec: spec.annotations.labels.clear())
    await plane.wait(5)
    assert ["b"] == plane.nodes_of(db)


# Leases


async def test_lease_of_an_older_leader_keeps_its_duration(plane):
    db = await deploy_on_a(plane, AT_MOST_ONE)
    (task,) = plane.running(db)
    lease = Lease(id="db.1", task_id=task.id, node_id="a", seconds=30)
    await plane.store.update(lambda tx: tx.leases.create(lease))
    await change_leader(plane)
    agent = plane.agents["a"]
    request = RenewLeasesRequest(session_id=agent.session_id, task_ids=[task.id])
    response = await plane.dispatcher.node_loss.RenewLeases(request, agent.context)
    assert {task.id: 30} == response.seconds


async def test_task_continues_if_its_node_returns_within_the_lease(plane):
    db = await deploy_on_a(plane, AT_MOST_ONE)
    (task,) = plane.running(db)
    assert "" == await renew(plane, task)
    await plane.disconnect("a")
    assert nodes.is_down(plane.node("a"))
    await plane.connect("a")
    assert "" == await renew(plane, task)
    await plane.wait(25)
    assert [task.id] == [task.id for task in plane.running(db)]


@pytest.mark.parametrize("new_leader", [False, True])
async def test_task_is_replaced_a_full_lease_after_the_last_possible_renewal(plane, new_leader):
    db = await deploy_on_a(plane, AT_MOST_ONE, restart={"condition": Condition.NONE})
    (old,) = plane.running(db)
    await renew(plane, old)
    del plane.agents["a"]
    if new_leader:
        await plane.wait(25)
        await change_leader(plane)
    await plane.wait(60)
    assert ["a"] == plane.nodes_of(db)
    await plane.wait(5)
    assert ["b"] == plane.nodes_of(db)
    assert "" == await renew(plane, plane.running(db)[0])
    await plane.connect("a")
    assert await renew(plane, old)


@pytest.mark.parametrize("action", ["remove node", "remove task", "recreate service"])
async def test_lease_outlives_the_objects_of_its_task(plane, action):
    db = await deploy_on_a(plane, AT_MOST_ONE)
    (old,) = plane.running(db)
    await renew(plane, old)
    del plane.agents["a"]
    pause = api.NodeSpec.Availability.PAUSE
    await plane.change(plane.node("a"), lambda node: setattr(node.spec, "availability", pause))
    if action == "remove node":
        await control(plane).RemoveNode(api.RemoveNodeRequest(node_id="a", force=True), None)
    elif action == "remove task":
        await plane.delete(old)
    else:
        await plane.delete(db)
        db = await plane.deploy(service(labels=AT_MOST_ONE))
    await plane.wait(60)
    (new,) = plane.desired(db)
    assert "its lease to expire" in await renew(plane, new)
    await plane.wait(5)
    assert "" == await renew(plane, new)


async def test_start_first_update_stops_first_and_hands_over_the_lease(plane):
    db = service(labels=AT_MOST_ONE)
    db.spec.update.order = api.UpdateConfig.UpdateOrder.START_FIRST
    await plane.deploy(db)
    (old,) = plane.running(db)
    await renew(plane, old)
    await plane.update(db, lambda spec: setattr(spec.task, "force_update", 1))
    (new,) = plane.running(db)
    assert {1} == set(plane.max_running.values())
    assert await renew(plane, new)
    assert "" == await renew(plane, new, released=[old.id])


async def test_node_cannot_use_or_release_the_lease_of_another(plane):
    db = await deploy_on_a(plane, AT_MOST_ONE)
    (task,) = plane.running(db)
    await renew(plane, task)
    assert await renew(plane, api.Task(id=task.id, node_id="b"), released=[task.id])
    assert [task.id] == [lease.task_id for lease in plane.store.view().leases.find()]


async def enable_at_most_one(plane, svc):
    stored = plane.get(svc)
    request = api.UpdateServiceRequest(
        service_id=svc.id, service_version=stored.meta.version, spec=stored.spec
    )
    request.spec.annotations.labels.update(AT_MOST_ONE)
    await control(plane).UpdateService(request, None)


async def test_new_option_waits_for_a_task_that_has_no_lease(plane):
    db = await deploy_on_a(plane, {})
    del plane.agents["a"]
    await enable_at_most_one(plane, db)
    await plane.wait(300)
    (new,) = plane.desired(db)
    assert "it has no lease" in await renew(plane, new)
    await plane.connect("a")
    assert "" == await renew(plane, new)


async def test_option_is_rejected_while_a_task_may_run_on_a_down_node(plane):
    db = await deploy_on_a(plane, {})
    await plane.disconnect("a")
    with pytest.raises(FailedPreconditionError, match="may still be running on a"):
        await enable_at_most_one(plane, db)


async def test_task_is_not_assigned_to_docker_engine(plane):
    await plane.change(plane.node("a"), lambda node: node.description.engine.ClearField("plugins"))
    db = service(labels=AT_MOST_ONE)
    db.spec.task.container.image = "nginx"
    await plane.deploy(db)
    assert "swarmd.node-loss needs swarmd" in plane.desired(db)[0].status.err


@pytest.mark.parametrize(
    ("build", "labels", "message"),
    [
        (service, {**AT_MOST_ONE, "swarmd.node-loss.delay": "1m"}, "cannot be combined"),
        (service, {**AT_MOST_ONE, "swarmd.node-loss.lease": "1s"}, "from 5s to 24h"),
        (job, {"swarmd.node-loss": "never"}, "not supported for jobs"),
    ],
)
async def test_invalid_options_are_rejected(plane, build, labels, message):
    spec = build().spec
    spec.annotations.labels.update(labels)
    with pytest.raises(InvalidArgumentError, match=message):
        await control(plane).CreateService(api.CreateServiceRequest(spec=spec), None)


# Mass failure


@pytest.mark.parametrize(
    ("lost", "total", "percent", "expected"),
    [(1, 1, 50, False), (1, 3, 10, False), (2, 4, 50, False), (2, 3, 50, True), (9, 9, 100, False)],
)
def test_threshold(lost, total, percent, expected):
    assert expected == is_mass_failure(lost, total, percent)


async def lose_most_nodes(plane):
    """Disconnect four of six nodes, whose deadlines are five seconds apart."""
    await plane.connect("b", "c", "d")
    web = await plane.deploy(service("web", replicas=4))
    await plane.connect("e", "f")
    del plane.agents["a"]
    await plane.wait(5)
    for name in "bcd":
        del plane.agents[name]
    await plane.wait(20)
    assert is_paused(plane)
    assert 4 == len(plane.tasks(web))
    return web


async def test_pause_ends_when_the_nodes_return_one_by_one(plane):
    web = await lose_most_nodes(plane)
    await change_leader(plane)
    for name in "abcd":
        assert is_paused(plane)
        await plane.connect(name)
        await plane.wait(5)
    assert not is_paused(plane)
    assert 4 == len(plane.tasks(web))
    assert not any(map(tasks.is_unreachable, plane.tasks(web)))


async def test_node_that_stays_down_loses_its_tasks_after_the_others_return(plane):
    web = await lose_most_nodes(plane)
    await plane.connect("a", "b", "c")
    await plane.wait(35)
    assert 5 == len(plane.tasks(web))
    assert "d" not in plane.nodes_of(web)


async def test_timeout_includes_the_time_under_the_previous_leader(plane):
    web = await lose_most_nodes(plane)
    timeout = int(plane.store.view().pauses.find()[0].timeout_seconds)
    await plane.wait(timeout - 30)
    await change_leader(plane)
    assert is_paused(plane)
    await plane.wait(30)
    assert {"e", "f"} == set(plane.nodes_of(web))


async def test_operator_resumes_services_and_jobs(plane):
    migrate = job()
    migrate.spec.task.restart.condition = Condition.ON_FAILURE
    await plane.deploy(migrate)
    web = await lose_most_nodes(plane)
    assert ["a"] == plane.nodes_of(migrate)
    api_server = plane.dispatcher.node_loss
    assert (await api_server.ResumeRescheduling(ResumeReschedulingRequest(), None)).was_paused
    await plane.wait(15)
    assert {"e", "f"} == {*plane.nodes_of(web), *plane.nodes_of(migrate)}
    await plane.disconnect("e")
    assert not is_paused(plane)


async def lose_nodes_until_paused(plane):
    """Disconnect five of seven nodes, and return while only the first one is down."""
    await plane.connect(*"abcdefg")
    del plane.agents["a"]
    await plane.wait(10)
    for name in "bcde":
        del plane.agents[name]
    await plane.wait(5)
    await plane.advance(2)
    assert is_paused(plane)
    assert not nodes.is_down(plane.node("b"))


@pytest.mark.parametrize("new_leader", [False, True])
async def test_same_nodes_do_not_cause_a_second_pause(plane, new_leader):
    await lose_nodes_until_paused(plane)
    if new_leader:
        await change_leader(plane)
    await plane.dispatcher.node_loss.ResumeRescheduling(ResumeReschedulingRequest(), None)
    await plane.wait(40)
    assert all(nodes.is_down(plane.node(name)) for name in "abcde")
    assert not is_paused(plane)


async def test_nodes_that_returned_can_cause_another_pause(plane):
    await lose_nodes_until_paused(plane)
    await plane.connect(*"abcde")
    await plane.wait(5)
    assert not is_paused(plane)
    await lose_nodes_until_paused(plane)
    assert list("abcde") == plane.store.view().pauses.find()[0].node_ids


async def test_clean_shutdowns_and_one_loss_do_not_pause(plane):
    db = await deploy_on_a(plane, {})
    await plane.shut_down("b")
    await plane.disconnect("a")
    assert not is_paused(plane)
    await plane.wait(15)
    assert ["c"] == plane.nodes_of(db)


async def demote(plane, *names):
    """Turn managers into workers that still have a manager's certificate."""

    def edit(node):
        node.certificate.role = api.NodeRole.MANAGER
        nodes.set_role(node, api.NodeRole.WORKER)

    for name in names:
        await plane.change(plane.node(name), edit)


@pytest.mark.parametrize(("demoted", "expected"), [("", ["a"]), ("ab", ["c"])])
async def test_managers_lost_before_a_forced_new_cluster_do_not_pause(plane, demoted, expected):
    db = await deploy_on_a(plane, {})
    await plane.start_leader()
    await demote(plane, *demoted)
    await plane.connect("c")
    await plane.wait(55)
    assert expected == plane.nodes_of(db)


async def test_pause_ends_if_the_lost_managers_are_demoted(plane):
    web = await lose_most_nodes(plane)
    await demote(plane, *"abcd")
    await plane.wait(15)
    assert {"e", "f"} == set(plane.nodes_of(web))


async def test_kept_tasks_are_not_revisited_for_each_lost_node(plane, monkeypatch):
    names = [f"n{number}" for number in range(30)]
    await plane.connect(*names)
    await plane.deploy(service(labels={"swarmd.node-loss": "never"}, replicas=31))
    batch, sizes = plane.store.batch, []

    async def count_changes(changes):
        sizes.append(len(changes))
        return await batch(changes)

    monkeypatch.setattr(plane.store, "batch", count_changes)
    down = api.NodeStatus.State.DOWN
    for name in names:
        del plane.agents[name]
        await plane.change(plane.node(name), lambda node: setattr(node.status, "state", down))
    kept = filter(tasks.is_unreachable, plane.store.view().tasks.find(by.task_state(State.RUNNING)))
    assert len(names) == len(list(kept))
    assert sum(sizes) <= 5 * len(names)


async def test_missed_heartbeats_count_towards_the_default_delay(plane):
    (task,) = plane.running(await plane.deploy(service()))
    await plane.connect("b", "c")
    del plane.agents["a"]
    plane.dispatcher._heartbeats.set("a", 0.0)
    await plane.settle()
    await plane.advance(4)
    assert tasks.is_wanted(plane.get(task))
    await plane.wait(2)
    assert not tasks.is_wanted(plane.get(task))

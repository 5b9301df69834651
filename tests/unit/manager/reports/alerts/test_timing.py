"""Alerts arrive while they matter: at once, in order, only if true, and ever more rarely."""

import itertools
from functools import partial

import pytest

from swarmd import api
from swarmd.api import times
from swarmd.api.conditions import UpdateCondition
from swarmd.rules.jobs import runs
from swarmd.rules.lifecycle import stopping
from swarmd.rules.scheduling import node_problems
from tests.support.objects import builders, job_runs
from tests.support.objects.store_helpers import add, edit
from tests.unit.manager.reports.alerts.cluster import (
    State,
    new_job,
    new_node,
    new_service,
    replace,
)
from workers.manager.reports.alerts import targets

UNKNOWN, DOWN, READY = api.NodeStatus.UNKNOWN, api.NodeStatus.DOWN, api.NodeStatus.READY
REFUSED = targets.DeliveryError("connection failed")


async def deploy(cluster, service, **status):
    """Give the service another release, and return its first task."""

    def change(stored):
        stored.spec.task.container.args.append("new")
        stored.spec_version.index += 1

    def replace_tasks(tx):
        for old in tx.tasks.find():
            tx.tasks.delete(old.id)
        return tx.tasks.create(builders.task(tx.services.get(service.id), **status))

    await edit(cluster.store, service, change)
    return await cluster.store.update(replace_tasks)


async def crash(cluster, task):
    """Let the task fail after two minutes, and return its running successor."""
    await cluster.report(task, State.RUNNING)
    await cluster.run_for(120)
    return await crash_now(cluster, task)


async def crash_now(cluster, task):
    await cluster.report(task, State.FAILED)
    successor = builders.task(cluster.store.view().services.get(task.service_id))
    await cluster.store.update(partial(replace, task.id, successor))
    await cluster.report(successor, State.RUNNING)
    await cluster.run_for(1)
    return successor


async def pause(cluster, service, state):
    status = api.UpdateStatus(state=state, started_at=times.timestamp(cluster.clock.now()))
    status.message = UpdateCondition.TASK_FAILED.text("paused", "x")
    await edit(cluster.store, service, lambda stored: stored.update_status.CopyFrom(status))
    await cluster.run_for(1)


async def fail_run(cluster, job, revision=1):
    def change(stored):
        runs.begin(stored, runs.Run.SCHEDULE, cluster.clock.now(), revision, cluster.clock.now())
        job_runs.end(stored, cluster.clock.now(), runs.Run.FAILED)

    await edit(cluster.store, job, change)


async def lose_service(cluster):
    """Return the node of a service that is reported as down."""
    node, service = await new_node(cluster), await new_service(cluster)
    await add(cluster.store, builders.task(service, state=State.RUNNING, node_id=node.id))
    await cluster.set_state(node, DOWN)
    await cluster.run_for(70)
    return node


def of_service(cluster):
    return [alert["event"].partition(".")[2] for alert in cluster.sent if alert["service"]]


# The first problem of a release


async def test_crash_of_a_new_release_is_sent_at_once_after_the_held_ones(cluster):
    service = await new_service(cluster)
    await crash(cluster, await crash(cluster, await deploy(cluster, service)))
    assert len(cluster.sent) == 1
    await crash_now(cluster, await deploy(cluster, service))
    assert [(alert["event"], alert["count"]) for alert in cluster.sent] == [
        ("service.exited", 1)
    ] * 3


async def test_crash_of_a_new_release_is_not_part_of_the_old_loop(cluster):
    service = await new_service(cluster)
    await cluster.crash(service, 4, uptime=1)
    await crash_now(cluster, await deploy(cluster, service))
    assert of_service(cluster) == ["exited", "crash-loop", "exited"]


async def test_new_release_that_stays_down_is_reported_after_its_own_delay(cluster):
    service = await new_service(cluster)
    for count in (1, 2):
        task = await deploy(cluster, service, state=State.PENDING)
        await edit(cluster.store, task, lambda task: setattr(task.status, "err", "pinned to a"))
        await cluster.run_for(50)
        assert of_service(cluster) == ["down"] * (count - 1)
        await cluster.run_for(30)
        assert of_service(cluster) == ["down"] * count


async def test_failed_run_of_a_new_revision_is_sent_at_once(cluster):
    job = await new_job(cluster)
    for revision in (1, 2):
        await fail_run(cluster, job, revision)
        await cluster.run_for(1)
    assert cluster.events == ["job.failed"] * 2


async def test_rollback_of_each_release_is_sent_at_once(cluster):
    service = await new_service(cluster)
    for version, (name, count) in enumerate((("a", 1), ("b", 2), ("b", 2)), 10):
        task = builders.task(service, state=State.REJECTED, desired_state=State.SHUTDOWN)
        task.spec.container.args.append(name)
        task.spec_version.index = version
        await add(cluster.store, task)
        await pause(cluster, service, api.UpdateStatus.ROLLBACK_STARTED)
        assert cluster.events.count("update.rolled-back") == count


# Order


async def test_held_failure_of_a_rollback_precedes_the_recovery(cluster):
    service = await new_service(cluster)
    await cluster.crash(service, 3, uptime=1)
    for _ in range(2):
        await pause(cluster, service, api.UpdateStatus.ROLLBACK_PAUSED)
    await cluster.run_for(600, steps=60)
    assert of_service(cluster)[2:] == ["rolled-back", "failed"] * 2 + ["recovered"]


# Recoveries


async def test_flapping_node_stays_down_until_its_recovery_has_lasted(cluster):
    node = await new_node(cluster)
    for state in [DOWN, READY] * 6:
        await cluster.set_state(node, state)
    await cluster.run_for(280)
    assert cluster.events == ["node.down", "node.recovered", "node.down"]
    await cluster.run_for(30)
    assert cluster.events[3:] == ["node.recovered"]


@pytest.mark.parametrize("state", [DOWN, UNKNOWN])
async def test_held_recovery_is_not_sent_once_the_node_is_off_again(cluster, state):
    node = await lose_service(cluster)
    for step, seconds in ((READY, 5), (DOWN, 70), (READY, 200), (state, 50)):
        await cluster.set_state(node, step)
        await cluster.run_for(seconds)
    await cluster.run_for(600, steps=60)
    assert of_service(cluster).count("recovered") == cluster.events.count("node.recovered") == 1


async def test_service_on_a_node_that_has_not_reported_has_not_recovered(cluster):
    node = await lose_service(cluster)
    await cluster.set_state(node, UNKNOWN)
    await cluster.run_for(100)
    assert of_service(cluster) == ["down"]
    await cluster.set_state(node, READY)
    assert of_service(cluster) == ["down", "recovered"]


async def test_new_leader_does_not_trust_the_node_states_of_its_predecessor(cluster):
    node = await lose_service(cluster)
    await cluster.depose()
    await cluster.set_state(node, READY)
    await cluster.elect()
    for state in (UNKNOWN, DOWN):
        await cluster.set_state(node, state)
    await cluster.run_for(100)
    assert {alert["status"] for alert in cluster.sent} == {"firing"}


@pytest.mark.parametrize(("seconds", "expected"), [(20, []), (100, ["down"])])
async def test_queued_recovery_is_not_sent_once_the_problem_is_back(cluster, seconds, expected):
    node = await lose_service(cluster)
    cluster.error = REFUSED
    await cluster.set_state(node, READY)
    await cluster.set_state(node, DOWN)
    await cluster.run_for(seconds)
    await cluster.set_state(other := await new_node(cluster), DOWN)
    cluster.error = None
    await cluster.configure(alert_webhook="http://127.0.0.1/other")  # retries at once
    await cluster.run_for(1)
    assert of_service(cluster) == ["down", *expected]
    assert "node.recovered" not in cluster.events
    assert cluster.sent[-1]["node_id"] == other.id
    await cluster.set_state(node, READY)
    await cluster.run_for(400)
    assert of_service(cluster) == ["down", *expected, "recovered"]


@pytest.mark.parametrize("end", ["stopped", "removed"])
async def test_stop_or_removal_replaces_a_held_recovery(cluster, end):
    node = await lose_service(cluster)
    for step, seconds in ((READY, 5), (DOWN, 70), (READY, 5)):
        await cluster.set_state(node, step)
        await cluster.run_for(seconds)
    (service,) = cluster.store.view().services.find()
    if end == "stopped":
        await edit(cluster.store, service, lambda s: s.spec.CopyFrom(stopping.stopped(s.spec)))
    else:
        await cluster.store.update(lambda tx: tx.services.delete(service.id))
    await cluster.run_for(1)
    assert of_service(cluster) == ["down", "recovered", "down", end]


async def test_alertmanager_keeps_a_problem_whose_recovery_is_held(cluster):
    await cluster.configure(alert_format="alertmanager")
    node = await new_node(cluster)
    for state in [DOWN, READY] * 2:
        await cluster.set_state(node, state)
    cluster.sent.clear()
    await cluster.run_for(200, steps=20)
    assert ["startsAt" in alert for (alert,) in cluster.sent] == [True] * 3


async def test_problem_of_a_node_that_returns_is_sent_at_once(cluster):
    node = await new_node(cluster)
    hung = partial(node_problems.describe, problems={node_problems.ProblemKind.PROCESSES: "hung"})
    for change in (hung, lambda description: description.engine.ClearField("plugins"), hung):
        await edit(cluster.store, node, lambda node, change=change: change(node.description))
        await cluster.run_for(1)
    assert cluster.events == ["node.degraded", "node.problem-resolved", "node.degraded"]


# Repeats and rate limits


async def test_job_that_keeps_failing_is_reported_ever_more_rarely(cluster):
    job = await new_job(cluster)
    for _ in range(288):
        await fail_run(cluster, job)
        await cluster.run_for(300, steps=2)
    assert len(cluster.sent) == 14
    await cluster.run_for(3 * 3600)
    assert sum(alert["count"] for alert in cluster.sent) == 288
    await fail_run(cluster, job)
    await cluster.run_for(1)
    assert cluster.sent[-1]["text"].startswith("job backup run 289 ")


async def test_alert_that_a_receiver_has_delayed_begins_with_its_time(cluster):
    cluster.error = REFUSED
    await cluster.set_state(await new_node(cluster), DOWN)
    await cluster.run_for(600)
    cluster.error = None
    await cluster.run_for(120)
    assert cluster.sent[0]["text"].startswith(f"at {cluster.sent[0]['time']}, ")


def lines(cluster):
    return sum(message.body.count(b" is down") for _, message in cluster.requests)


@pytest.mark.parametrize(
    ("name", "size", "gap"), [("slack", 4000, 1), ("discord", 2000, 0), ("ntfy", 4096, 0)]
)
async def test_burst_is_joined_into_few_messages(cluster, name, size, gap):
    await cluster.configure(alert_format=name)
    await add(cluster.store, *(builders.node(state=DOWN) for _ in range(200)))
    await cluster.elect()
    await cluster.run_for(10, steps=40)
    texts = [next(iter(body.values())) for body in cluster.sent]
    assert max(map(len, texts or [message.body for _, message in cluster.requests])) <= size
    assert (lines(cluster), len(cluster.requests) < 10) == (200, True)
    assert all(b - a >= gap for (a, _), (b, _) in itertools.pairwise(cluster.requests))


async def test_daily_quota_of_ntfy_loses_no_alert_and_does_not_delay_the_command(
    cluster, monkeypatch
):
    ran = []

    async def run(_, message):
        ran.append(message)

    monkeypatch.setitem(targets.SENDERS, "command", run)
    await cluster.configure(alert_format="ntfy", alert_command="true")
    for count in range(1, 289):
        await edit(
            cluster.store, await new_node(cluster), lambda n: setattr(n.status, "state", DOWN)
        )
        await cluster.run_for(300, steps=2)
        assert len(ran) == count
    assert len(cluster.requests) <= 250
    await cluster.run_for(480)
    assert lines(cluster) == 288


async def test_delay_that_a_success_requests_precedes_the_next_alert(cluster, monkeypatch):
    async def post(url, message):
        await cluster.post(url, message)
        return 30.0

    monkeypatch.setitem(targets.SENDERS, "webhook", post)
    for _ in range(2):
        await cluster.set_state(await new_node(cluster), DOWN)
    assert len(cluster.sent) == 1
    await cluster.run_for(30)
    assert len(cluster.sent) == 2

"""Tests for the detection, grouping and queueing of alerts, with a fake clock."""

import json
from functools import partial

import pytest

from swarmd import api
from swarmd.api import conditions, tasks, times
from swarmd.api.conditions import NodeCondition
from swarmd.api.protos.node_loss_pb2 import Pause
from swarmd.api.task_labels import TaskLabel
from swarmd.rules.jobs import runs
from swarmd.rules.jobs.runs import Run
from swarmd.rules.lifecycle import stopping
from swarmd.rules.releases import canaries
from swarmd.rules.scheduling import node_problems
from swarmd.rules.scheduling.node_problems import ProblemKind
from tests.support.objects import builders, job_runs
from tests.support.objects.store_helpers import add, edit
from tests.unit.manager.reports.alerts.cluster import new_job, new_node, new_service
from workers.manager.reports.alerts import delivery, targets
from workers.manager.reports.alerts.text import format_time

State, NodeState, Update = api.TaskState, api.NodeStatus.State, api.UpdateStatus.UpdateState


async def test_two_failures_are_not_a_crash_loop(cluster):
    await cluster.crash(await new_service(cluster), 2, uptime=10)
    await cluster.run_for(120)
    assert cluster.events == ["service.exited"]


async def test_crash_loop_is_reported_once_and_recovers_after_a_stable_minute(cluster):
    await cluster.crash(await new_service(cluster), 8, uptime=10)
    assert cluster.events == ["service.exited", "service.crash-loop"]
    await cluster.elect()
    await cluster.run_for(40)
    assert cluster.events == ["service.exited", "service.crash-loop"]
    assert cluster.sent[1]["text"].endswith("exit status 3 ; see `swarmctl logs web`")
    await cluster.run_for(20)
    assert cluster.events == ["service.exited", "service.crash-loop", "service.recovered"]
    assert [alert["status"] for alert in cluster.sent] == ["firing", "firing", "resolved"]


async def test_crash_loop_is_detected_without_task_history(cluster):
    task = builders.task(await new_service(cluster))
    task.annotations.labels[TaskLabel.RESTART_FAILURES.key] = "3"
    await add(cluster.store, task)
    await cluster.elect()
    assert cluster.events == ["service.crash-loop"]


@pytest.mark.parametrize(("replicas", "expected"), [(1, ["service.failed"]), (0, [])])
async def test_replica_that_is_not_restarted_is_reported_if_it_is_needed(
    cluster, replicas, expected
):
    policy = api.RestartPolicy(condition=api.RestartPolicy.RestartCondition.NONE)
    spec = api.TaskSpec(container=builders.container(), restart=policy)
    task = builders.task(await new_service(cluster, replicas=replicas, task_spec=spec))
    await add(cluster.store, task)
    await cluster.report(task, State.FAILED)
    await edit(cluster.store, task, lambda task: setattr(task, "desired_state", State.SHUTDOWN))
    await cluster.run_for(10)
    assert cluster.events == expected


async def test_tasks_lost_with_their_engine_are_not_failures(cluster):
    service = await new_service(cluster)
    for _ in range(4):
        task = builders.task(service, state=State.FAILED, desired_state=State.SHUTDOWN)
        task.status.err = tasks.engine_lost_message(task.id)
        task.status.timestamp.CopyFrom(times.timestamp(cluster.clock.now()))
        await add(cluster.store, task)
    await add(cluster.store, builders.task(service))
    await cluster.elect()
    assert cluster.events == []


async def test_failed_runs_are_grouped_even_if_the_next_run_starts_at_once(cluster):
    job = await new_job(cluster)

    def begin(stored):
        job_runs.begin(stored, cluster.clock.now())

    await edit(cluster.store, job, begin)
    for _ in range(4):
        await edit(
            cluster.store, job, lambda job: job_runs.end(job, cluster.clock.now(), Run.FAILED)
        )
        await edit(cluster.store, job, begin)
        await cluster.run_for(60)
    assert [alert["count"] for alert in cluster.sent] == [1]
    await cluster.elect()
    await cluster.run_for(90)
    assert [alert["count"] for alert in cluster.sent] == [1, 3]
    assert cluster.sent[1]["text"] == (
        f"at {cluster.sent[1]['time']}, job backup run 4 failed after 1m: exit code 1;"
        " see `swarmctl logs backup` (3 times)"
    )


async def test_rollback_is_reported_once_and_not_if_it_predates_the_target(cluster):
    service = await new_service(cluster, replicas=0)
    for state in (Update.ROLLBACK_STARTED, Update.ROLLBACK_COMPLETED):
        status = api.UpdateStatus(state=state, message="rollback")
        await edit(cluster.store, service, lambda s, new=status: s.update_status.CopyFrom(new))
        await cluster.run_for(600)
    assert cluster.events == ["update.rolled-back"]
    await cluster.configure(alert_webhook="")
    await cluster.run_for(1)
    assert len(cluster.store.view().alerts) == 0
    await cluster.configure(alert_webhook="http://127.0.0.1/")
    await cluster.run_for(10)
    assert cluster.events == ["update.rolled-back"]


async def test_canary_is_reported_only_if_it_fails(cluster):
    service = await new_service(cluster)

    def publish(state, message, service: api.Service) -> None:
        service.canary.status.CopyFrom(api.UpdateStatus(state=state, message=message))
        canaries.publish_status(service)

    await edit(cluster.store, service, partial(publish, Update.COMPLETED, ""))
    await cluster.run_for(10)
    assert cluster.events == []
    failure = "update paused due to failure or early termination of task a"
    await edit(cluster.store, service, partial(publish, Update.PAUSED, failure))
    await cluster.run_for(10)
    assert cluster.events == ["update.failed"]


@pytest.mark.parametrize(
    ("state", "condition", "is_leader", "alerts"),
    [
        (NodeState.UNKNOWN, NodeCondition.RESTARTING, False, 1),
        (NodeState.DOWN, NodeCondition.SHUT_DOWN, True, 1),
        (NodeState.DOWN, NodeCondition.SHUT_DOWN, False, 0),
    ],
)
async def test_missing_agent_is_reported_within_a_minute(
    cluster, state, condition, is_leader, alerts
):
    node = await new_node(cluster)

    async def stay(seconds, **status):
        def change(node):
            node.status.CopyFrom(api.NodeStatus(**status))
            node.manager_status.leader = is_leader

        await edit(cluster.store, node, change)
        await cluster.run_for(seconds, steps=seconds)

    for seconds, expected in ((30, 0), (30, 0), (50, alerts)):
        await stay(seconds, state=state, message=condition.text())
        assert cluster.events.count("node.degraded") == expected
        await stay(2, state=NodeState.READY)
    assert cluster.events.count("node.problem-resolved") == alerts


async def test_each_node_problem_is_reported_and_resolved(cluster):
    node = await new_node(cluster)

    async def report(problems: dict[ProblemKind, str]) -> None:
        def change(node: api.Node) -> None:
            del node.description.engine.plugins[:]
            node_problems.describe(node.description, problems)

        await edit(cluster.store, node, change)
        await cluster.run_for(1)

    await report({ProblemKind.DISK_SPACE: "low"})
    await report({ProblemKind.DISK_SPACE: "lower", ProblemKind.STORAGE: "disk is full"})
    await cluster.elect()
    await report({ProblemKind.DISK_SPACE: "low"})
    await cluster.store.update(lambda tx: tx.nodes.delete(node.id))
    await cluster.run_for(1)
    assert [(alert["event"], alert["status"]) for alert in cluster.sent] == [
        ("node.warning", "firing"),
        ("node.degraded", "firing"),
        ("node.problem-resolved", "resolved"),
        ("node.removed", "resolved"),
    ]
    assert cluster.sent[1]["text"].endswith(" is degraded: disk is full")
    assert len(cluster.store.view().alerts) == 0


async def test_new_leader_reports_what_happened_without_a_leader_and_keeps_the_order(cluster):
    node = await new_node(cluster)
    cluster.error = targets.DeliveryError("connection failed")
    await cluster.set_state(node, NodeState.DOWN)
    await cluster.depose()
    await cluster.set_state(node, NodeState.READY)
    await cluster.elect()
    await cluster.run_for(3600, steps=30)
    cluster.error = None
    await cluster.run_for(150)
    assert cluster.events == ["node.down", "node.recovered"]
    assert len(cluster.store.view().deliveries) == 0


async def test_rescheduling_pause_is_reported_until_it_ends(cluster):
    await add(cluster.store, Pause(id="pause", node_ids=["a", "b"], total_nodes=3))
    await cluster.elect()
    assert "2 of 3 nodes" in cluster.sent[0]["text"]
    await cluster.store.update(lambda tx: tx.pauses.delete("pause"))
    await cluster.run_for(1)
    assert cluster.events == ["rescheduling.paused", "rescheduling.resumed"]


async def test_full_queue_drops_the_oldest_alerts(cluster, monkeypatch):
    monkeypatch.setattr(delivery, "MAX_QUEUED", 3)
    cluster.error = targets.DeliveryError("connection failed")
    nodes = [await new_node(cluster) for _ in range(6)]
    for node in nodes:
        await cluster.set_state(node, NodeState.DOWN)
    cluster.error = None
    await cluster.configure(alert_webhook="http://127.0.0.1/other")  # retries at once
    await cluster.run_for(0)
    assert [alert["node_id"] for alert in cluster.sent] == [node.id for node in nodes[3:]]


@pytest.mark.parametrize(("max_attempts", "seconds"), [(3, 60), (10**9, 25 * 3600)])
async def test_rejected_or_expired_alert_is_dropped(cluster, max_attempts, seconds):
    cluster.error = targets.DeliveryError("HTTP status", max_attempts)
    await cluster.set_state(await new_node(cluster), NodeState.DOWN)
    assert len(cluster.store.view().deliveries) == 1
    await cluster.run_for(seconds)
    assert len(cluster.store.view().deliveries) == 0
    assert 3 <= cluster.attempts <= max_attempts


async def test_removal_resolves_the_alert_and_deletes_its_history(cluster):
    node = await new_node(cluster)
    await cluster.set_state(node, NodeState.DOWN)
    assert len(cluster.store.view().alerts) == 1
    await cluster.store.update(lambda tx: tx.nodes.delete(node.id))
    await cluster.run_for(1)
    assert len(cluster.store.view().alerts) == 0
    assert cluster.events == ["node.down", "node.removed"]


async def test_stopping_resolves_a_crash_loop_and_does_not_fail_a_job(cluster):
    service, job = await new_service(cluster), await new_job(cluster)
    await cluster.crash(service, 3, uptime=1)
    await edit(cluster.store, service, lambda new: new.spec.CopyFrom(stopping.stopped(new.spec)))
    await edit(
        cluster.store, job, lambda job: job_runs.end(job, cluster.clock.now(), Run.CANCELLED)
    )
    await cluster.run_for(10)
    assert cluster.events == ["service.exited", "service.crash-loop", "service.stopped"]


async def test_retry_waits_as_long_as_the_receiver_requests(cluster):
    cluster.error = targets.DeliveryError("HTTP status 429", retry_after=600)
    await cluster.set_state(await new_node(cluster), NodeState.DOWN)
    cluster.error = None
    await cluster.run_for(590)
    assert cluster.events == []
    await cluster.run_for(20)
    assert cluster.events == ["node.down"]


async def test_command_receives_json_whatever_the_format_of_the_webhook(cluster, monkeypatch):
    monkeypatch.setitem(targets.SENDERS, "command", cluster.post)
    await cluster.configure(alert_webhook="", alert_command="true", alert_format="alertmanager")
    await cluster.set_state(await new_node(cluster), NodeState.DOWN)
    await cluster.run_for(600)
    assert cluster.events == ["node.down"]


async def test_alertmanager_is_reminded_of_a_problem_until_it_ends(cluster):
    node, job = await new_node(cluster), await new_job(cluster)
    await cluster.set_state(node, NodeState.DOWN)
    await edit(cluster.store, job, lambda job: job_runs.end(job, cluster.clock.now(), Run.FAILED))
    await cluster.run_for(1)
    cluster.sent.clear()
    await cluster.configure(alert_format="alertmanager")
    await cluster.run_for(1)
    ((firing,),) = cluster.sent
    assert firing["labels"]["alertname"] == "SwarmdNodeDown"
    assert "endsAt" not in firing
    await cluster.run_for(130, steps=26)
    await cluster.elect()
    assert cluster.sent == [[firing]] * 4

    await cluster.set_state(node, NodeState.READY)
    await cluster.run_for(600)
    ((resolved,),) = cluster.sent[4:]
    assert resolved["labels"] == firing["labels"]
    assert resolved["endsAt"] > firing["startsAt"]


async def test_failed_reminder_is_reported_and_repeated_for_every_problem(cluster, caplog):
    await add(cluster.store, *(builders.node(state=NodeState.DOWN) for _ in range(101)))
    await cluster.elect()
    await cluster.run_for(5, steps=100)
    assert len(cluster.sent) == 101
    cluster.sent.clear()
    cluster.error = targets.DeliveryError("connection failed")
    await cluster.configure(alert_format="alertmanager")
    await cluster.run_for(1)
    assert "failed to refresh active alerts" in caplog.text
    cluster.error = None
    await cluster.run_for(61)
    assert [len(batch) for batch in cluster.sent] == [100, 1]


async def test_alertmanager_resolutions_match_their_own_problem(cluster):
    await cluster.configure(alert_format="alertmanager")
    node, service = await new_node(cluster), await new_service(cluster)
    problems = {ProblemKind.DISK_SPACE: "low", ProblemKind.STORAGE: "disk is full"}
    await edit(cluster.store, node, lambda node: node_problems.describe(node.description, problems))
    await add(cluster.store, Pause(id="pause", node_ids=["a", "b"], total_nodes=3))
    await cluster.crash(service, 3, uptime=1)
    await cluster.store.update(lambda tx: tx.nodes.delete(node.id))
    await cluster.store.update(lambda tx: tx.services.delete(service.id))
    await cluster.store.update(lambda tx: tx.pauses.delete("pause"))
    await cluster.run_for(10)
    firing, resolved = (
        {json.dumps(alert["labels"]) for batch in cluster.sent for alert in batch if key in alert}
        for key in ("startsAt", "endsAt")
    )
    assert len(firing) == 5
    assert firing == resolved


async def test_withdrawn_task_is_reported_until_it_recovers(cluster):
    task = builders.task(await new_service(cluster), state=State.RUNNING)
    await add(cluster.store, task)
    await edit(cluster.store, task, lambda task: conditions.set_unhealthy(task.status, True))
    await cluster.run_for(600)
    assert ["service.unhealthy"] == cluster.events
    await cluster.report(task, State.RUNNING)
    await cluster.run_for(600)
    assert ["service.unhealthy", "service.recovered"] == cluster.events


async def test_hourly_crashes_are_warnings_without_output(cluster):
    service = await new_service(cluster)
    await cluster.crash(service, 3, uptime=3600)
    assert cluster.events == ["service.exited"] * 3
    assert cluster.sent[0]["text"].endswith("exit status 3 ; see `swarmctl logs web`")


@pytest.mark.parametrize(
    ("status", "desired", "expected"),
    [
        (
            {"state": State.FAILED, "err": "task: non-zero exit (3); output: s3cret"},
            State.RUNNING,
            1,
        ),
        ({"state": State.FAILED, "err": "task: non-zero exit (143)"}, State.SHUTDOWN, 0),
        ({"state": State.FAILED, "err": "task: stopped through supervisord"}, State.RUNNING, 0),
        ({"state": State.FAILED, "err": tasks.engine_lost_message("t")}, State.RUNNING, 0),
        ({"state": State.COMPLETE}, State.RUNNING, 0),
    ],
)
async def test_only_an_unexpected_exit_is_reported(cluster, status, desired, expected):
    task = builders.task(await new_service(cluster), state=State.RUNNING, desired_state=desired)
    await add(cluster.store, task)
    await edit(cluster.store, task, lambda task: task.status.CopyFrom(api.TaskStatus(**status)))
    await cluster.run_for(10)
    moment = format_time(tasks.since(cluster.store.view().tasks.get(task.id)))
    text = f"at {moment}, web.1 exited with 3; see `swarmctl logs web`"
    assert [alert["text"] for alert in cluster.sent] == [text] * expected


@pytest.mark.parametrize(("availability", "delay"), [("ACTIVE", 60), ("DRAIN", 300)])
async def test_waiting_replica_is_reported_after_a_delay_and_recovers(cluster, availability, delay):
    node, task = builders.node(), builders.task(await new_service(cluster), state=State.PENDING)
    node.spec.availability = api.NodeSpec.Availability.Value(availability)
    task.status.err = "pinned to db1"
    await add(cluster.store, node, task)
    await cluster.run_for(1)
    await cluster.run_for(delay - 5)
    assert cluster.events == []
    await cluster.run_for(10)
    assert (
        cluster.sent[0]["text"]
        == "service web is pending: web.1: pinned to db1; see `swarmctl explain web`"
    )
    await cluster.elect()
    await cluster.report(task, State.RUNNING)
    await cluster.run_for(50)
    assert cluster.events == ["service.down"]
    await cluster.run_for(20)
    assert cluster.events == ["service.down", "service.recovered"]
    assert cluster.clock.next_deadline is None, "a healthy cluster needs no timer"


async def test_run_that_hangs_is_reported_until_a_run_succeeds(cluster):
    job = await new_job(cluster)
    await edit(cluster.store, job, lambda job: job_runs.begin(job, cluster.clock.now()))
    task = builders.task(job, state=State.RUNNING, desired_state=State.COMPLETE)
    task.job_iteration.index = 1
    await add(cluster.store, task)
    await cluster.run_for(3600)
    assert cluster.events == []
    await cluster.run_for(7200)
    assert "backup is overdue: " in cluster.sent[0]["text"]
    await edit(cluster.store, job, lambda job: job_runs.end(job, cluster.clock.now()))
    await cluster.run_for(5)
    assert cluster.events == ["service.down", "service.recovered"]


async def test_alerts_of_one_commit_are_sent_in_the_order_of_their_causes(cluster):
    members = [await new_node(cluster) for _ in range(8)]

    def lose_all(tx):
        for member in members:
            node = tx.nodes.copy(member.id)
            node.status.state = NodeState.DOWN
            tx.nodes.update(node)

    await cluster.store.update(lose_all)
    await cluster.run_for(5)
    assert [alert["node_id"] for alert in cluster.sent] == [node.id for node in members]


async def test_delayed_crashes_are_not_reported_after_the_recovery(cluster):
    await cluster.crash(await new_service(cluster), 8, uptime=10)
    await cluster.run_for(1200)
    assert cluster.events == ["service.exited", "service.crash-loop", "service.recovered"]


async def test_failed_run_is_reported_if_a_rollback_records_its_end(cluster):
    def roll_back(stored):
        job_runs.end(stored, cluster.clock.now(), Run.INTERRUPTED)
        stored.job_status.job_iteration.index += 1
        runs.publish(stored)

    job = builders.service("migrate")
    job.spec.replicated_job.total_completions = job.spec.replicated_job.max_concurrent = 1
    await add(cluster.store, job)
    await edit(cluster.store, job, roll_back)
    await cluster.run_for(5)
    assert cluster.events == ["job.failed"]

"""Updates and rollbacks that meet restarts, other updates and leader changes."""

import pytest

from swarmd import api
from swarmd.api import times
from tests.support.objects import builders
from tests.unit.manager.orchestrators.cluster import State
from tests.unit.manager.orchestrators.scheduled_cluster import (
    Update,
    config,
    policy,
    service,
    version,
)


def container(**fields):
    return service(image="nginx", **fields)


def desired_versions(cluster, web):
    return [task.spec.container.dir for task in cluster.desired(web)]


def seconds_ago(cluster, timestamp):
    return round(cluster.clock.now() - times.seconds(timestamp), 1)


async def test_status_keeps_its_start_time_while_its_message_changes(cluster):
    web = await cluster.deploy(service(replicas=2))
    await cluster.update(web, version("v2"))
    status = cluster.get(web).update_status
    assert "update in progress: watching web.1 for 5 s" == status.message
    await cluster.advance(6)
    status = cluster.get(web).update_status
    assert ("update in progress", False) == (status.message, status.HasField("completed_at"))
    await cluster.advance(5)
    status = cluster.get(web).update_status
    assert (11, 1) == (
        seconds_ago(cluster, status.started_at),
        seconds_ago(cluster, status.completed_at),
    )


async def test_first_batch_of_a_global_service_is_named_by_its_node(cluster):
    await cluster.add_nodes("b")
    web = await cluster.deploy(service(replicas=None))
    await cluster.update(web, version("v2"))
    assert cluster.get(web).update_status.message.endswith("watching web on a for 5 s")


async def test_started_program_keeps_its_other_replica_until_the_first_has_been_monitored(cluster):
    started = {"swarmd.started-by": "root:/srv"}
    web = await cluster.deploy(service(replicas=2, labels=started, update=config(monitor=2)))
    await cluster.update(web, version("v2"))
    assert ["v2", "v1"] == cluster.versions(web)
    await cluster.advance(5)
    assert ["v2", "v2"] == cluster.versions(web)


async def test_updates_of_two_services_keep_their_own_pace(cluster):
    slow = container(name="slow", replicas=2, update=config(delay=9))
    fast = await cluster.deploy(slow, container(replicas=2, update=config(delay=3)))
    for deployed in (slow, fast):
        await cluster.update(deployed, version("v2"))
    await cluster.advance(3.1)
    assert (["v2", "v1"], ["v2", "v2"]) == (cluster.versions(slow), cluster.versions(fast))


async def test_next_slot_starts_one_delay_after_the_earliest_of_a_batch(cluster):
    web = await cluster.deploy(container(replicas=4, update=config(parallelism=2, delay=10)))
    await cluster.behave(v2=State.STARTING)
    await cluster.update(web, version("v2"))
    for task in cluster.desired(web)[:2]:
        await cluster.report(task, State.RUNNING)
        await cluster.advance(4)
    await cluster.advance(2.1)
    assert ["v2", "v2", "v2", "v1"] == desired_versions(cluster, web)


async def test_unlimited_parallelism_does_not_wait_for_the_delay(cluster):
    web = await cluster.deploy(container(replicas=2, update=config(delay=60)))
    await cluster.update(web, version("v2"))
    await cluster.change(web, lambda stored: setattr(stored.spec.update, "parallelism", 0))
    assert ["v2", "v2"] == cluster.versions(web)


@pytest.mark.parametrize(("failures", "state"), [(1, Update.COMPLETED), (2, Update.PAUSED)])
async def test_failure_ratio_counts_all_slots(cluster, failures, state):
    web = container(replicas=3, update=config(max_failure_ratio=0.4), restart=policy(delay=60))
    await cluster.deploy(web)
    cluster.behaviour = lambda task: (
        State.FAILED if task.spec.container.dir == "v2" and task.slot <= failures else State.RUNNING
    )
    await cluster.update(web, version("v2"))
    assert state == cluster.update_state(web)


async def test_single_failure_exceeds_half_of_a_single_slot(cluster):
    web = await cluster.deploy(container(update=config(max_failure_ratio=0.5)))
    await cluster.behave(v2=State.FAILED)
    await cluster.update(web, version("v2"))
    assert Update.PAUSED == cluster.update_state(web)


@pytest.mark.parametrize(("seconds", "state"), [(4.5, Update.PAUSED), (5.5, Update.UPDATING)])
@pytest.mark.parametrize("new_leader", [False, True])
async def test_failure_counts_only_within_the_monitor_period(cluster, seconds, state, new_leader):
    web = await cluster.deploy(container(replicas=2, update=config(monitor=5)))
    cluster.behaviour = lambda task: State.STARTING if task.slot == 2 else State.RUNNING
    await cluster.update(web, version("v2"))
    await cluster.advance(seconds)
    if new_leader:
        await cluster.stop()
    await cluster.crash(web)
    if new_leader:
        await cluster.start_leader()
    assert state == cluster.update_state(web)


@pytest.mark.parametrize("runs_first", [False, True])
async def test_monitor_period_begins_when_a_slow_task_runs(cluster, runs_first):
    web = await cluster.deploy(container(update=config(monitor=5)))
    await cluster.behave(v2=State.STARTING)
    await cluster.update(web, version("v2"))
    await cluster.advance(30)
    (new,) = cluster.desired(web)
    if runs_first:
        await cluster.report(new, State.RUNNING)
        await cluster.advance(4)
    await cluster.report(new, State.FAILED)
    assert Update.PAUSED == cluster.update_state(web)


async def test_task_that_is_stopped_before_it_runs_causes_no_delay(cluster):
    web = await cluster.deploy(container(replicas=2, update=config(delay=60)))
    await cluster.behave(v2=State.STARTING)
    await cluster.update(web, version("v2"))
    cluster.ignores_stop.add(cluster.desired(web)[0].id)
    await cluster.add_nodes("b")
    await cluster.set_node("a", availability="PAUSE")
    await cluster.replace(cluster.desired(web)[0])
    assert ["v2", "v2"] == desired_versions(cluster, web)


@pytest.mark.parametrize("replicas", [1, None])
async def test_second_update_keeps_the_running_task_of_an_interrupted_one(cluster, replicas):
    web = await cluster.deploy(container(replicas=replicas, update=config("START_FIRST")))
    await cluster.behave(v2=State.STARTING, v3=State.STARTING)
    await cluster.update(web, version("v2"))
    await cluster.update(web, version("v3"))
    assert ["v1", "v3"] == desired_versions(cluster, web)


@pytest.mark.parametrize("order", ["START_FIRST", "STOP_FIRST"])
async def test_return_to_the_running_version_discards_the_starting_task(cluster, order):
    web = await cluster.deploy(container(update=config("START_FIRST")))
    (old,) = cluster.running(web)
    await cluster.behave(v2=State.STARTING)
    await cluster.update(web, version("v2"))
    await cluster.update(
        web, lambda spec: (version("v1")(spec), setattr(spec.update, "order", order))
    )
    assert [old.id] == cluster.desired_ids(web)


@pytest.mark.parametrize(
    ("protocol", "order", "started"),
    [("TCP", "START_FIRST", True), ("UDP", "START_FIRST", False), ("TCP", "STOP_FIRST", False)],
)
async def test_only_start_first_passes_a_draining_task(cluster, protocol, order, started):
    web = await cluster.deploy(container(update=config("START_FIRST")))
    (old,) = cluster.running(web)
    await cluster.change(old, lambda task: task.endpoint.ports.add(protocol=protocol))
    cluster.ignores_stop.add(old.id)
    await cluster.update(web, version("v2"))
    await cluster.update(
        web, lambda spec: (version("v3")(spec), setattr(spec.update, "order", order))
    )
    assert started == ("v3" in [task.spec.container.dir for task in cluster.running(web)])


async def test_change_to_stop_first_stops_the_old_task_of_a_started_slot(cluster):
    web = await cluster.deploy(container(update=config("START_FIRST")))
    await cluster.behave(v2=State.STARTING)
    await cluster.update(web, version("v2"))
    await cluster.change(web, lambda stored: setattr(stored.spec.update, "order", "STOP_FIRST"))
    assert ["v2"] == desired_versions(cluster, web)


async def test_restarted_task_of_a_start_first_update_still_holds_its_slot(cluster):
    update = config("START_FIRST", failure_action="CONTINUE")
    web = await cluster.deploy(container(replicas=2, update=update, restart=policy(delay=0)))
    await cluster.behave(v2=State.STARTING)
    await cluster.update(web, version("v2"))
    await cluster.report(cluster.desired(web)[1], State.FAILED)
    await cluster.advance(5)
    assert ["v1", "v2", "v1"] == desired_versions(cluster, web)
    await cluster.behave()
    assert ["v2", "v2"] == cluster.versions(web)


async def test_rollback_restores_the_spec_and_forgets_the_failed_one(cluster):
    web = await cluster.deploy(container(update=config(failure_action="ROLLBACK")))
    await cluster.behave(v2=State.FAILED)
    await cluster.update(web, version("v2"))
    await cluster.advance(6)
    stored = cluster.get(web)
    assert (web.spec, web.spec_version) == (stored.spec, stored.spec_version)
    assert (False, ["v1"]) == (stored.HasField("previous_spec"), cluster.versions(web))
    assert Update.ROLLBACK_COMPLETED == stored.update_status.state
    assert stored.update_status.HasField("completed_at")


@pytest.mark.parametrize(
    ("fields", "deleted"),
    [
        ({}, True),
        ({"annotations": {}}, False),
        ({"spec_version": {"index": 1}}, False),
        ({"status": {"state": State.ASSIGNED}, "node_id": "a"}, False),
        ({"slot": 2}, False),
    ],
    ids=["surplus restart", "no restart", "old version", "assigned", "alone in its slot"],
)
async def test_rollback_deletes_unassigned_restarts_of_the_failed_version(cluster, fields, deleted):
    update = config("START_FIRST", monitor=5, failure_action="ROLLBACK")
    web = await cluster.deploy(container(replicas=2, update=update, restart=policy("NONE")))
    await cluster.behave(v2=State.STARTING)
    updated = await cluster.update(web, version("v2"))
    await cluster.stop()
    _, new, second = cluster.desired(web)
    await cluster.report(new, State.FAILED)
    await cluster.delete(second)
    restart = {f"swarmd.restart.{key}": "1" for key in ("attempt", "failures", "delay")}
    pending = builders.task(updated, **{"annotations": {"labels": restart}} | fields)
    await cluster.create(pending)
    await cluster.start_leader()
    assert "v1" == cluster.get(web).spec.task.container.dir
    assert deleted == (cluster.get(pending) is None)


@pytest.mark.parametrize(("image", "restarted"), [("host", "v1"), ("nginx", "v2")])
async def test_only_host_processes_keep_their_version_in_a_paused_update(cluster, image, restarted):
    web = service(image=image, replicas=2, update=config(), restart=policy(delay=60))
    web.spec.endpoint.mode = api.EndpointSpec.ResolutionMode.DNSRR
    await cluster.deploy(web)
    await cluster.behave(v2=State.FAILED)
    await cluster.update(web, lambda spec: (version("v2")(spec), spec.ClearField("endpoint")))
    old = await cluster.crash(web)
    new = cluster.desired(web)[1]
    assert restarted == new.spec.container.dir
    kept = (new.spec_version, new.endpoint.spec) == (old.spec_version, old.endpoint.spec)
    assert kept == (image == "host")


async def test_rejected_version_is_not_kept_in_a_paused_update(cluster):
    web = await cluster.deploy(service(replicas=2, update=config()))
    await cluster.behave(v2=State.FAILED)
    await cluster.update(web, version("v2"))
    await cluster.report(cluster.running(web)[0], State.REJECTED)
    assert ["v2", "v2"] == desired_versions(cluster, web)


async def test_update_of_a_global_service_ignores_the_other_services_of_a_node(cluster):
    other, web = service("other", replicas=None), service(replicas=None, update=config())
    await cluster.deploy(other, web)
    before = cluster.desired_ids(other)
    await cluster.update(web, version("v2"))
    assert (["v2"], before) == (cluster.versions(web), cluster.desired_ids(other))


async def test_update_keeps_the_restart_count_of_no_earlier_version(cluster):
    web = await cluster.deploy(service(update=config(), restart=policy(max_attempts=1, delay=0)))
    await cluster.crash(web)
    await cluster.update(web, version("v2"))
    await cluster.advance(1)
    await cluster.crash(web)
    assert ["v2"] == cluster.versions(web)
    await cluster.crash(web)
    assert [] == cluster.desired(web)


@pytest.mark.parametrize(("host_seconds", "state"), [(0.5, Update.PAUSED), (0, Update.UPDATING)])
async def test_late_report_of_an_early_exit_counts_by_the_clock_of_the_host(
    cluster, host_seconds, state
):
    web = await cluster.deploy(container(replicas=2, update=config(monitor=5)))
    cluster.behaviour = lambda task: State.STARTING if task.slot == 2 else State.RUNNING
    await cluster.update(web, version("v2"))
    await cluster.advance(30)
    (new,) = cluster.running(web)

    def fail(task):
        task.status.state = State.FAILED
        task.status.applied_at.CopyFrom(times.timestamp(cluster.clock.now()))
        task.status.timestamp.nanos += int(host_seconds * 1e9)

    await cluster.change(new, fail)
    assert state == cluster.update_state(web)


async def test_slot_that_completed_before_the_update_may_complete_again(cluster):
    web = container(replicas=2, update=config(monitor=5), restart=policy(delay=0, max_attempts=1))
    await cluster.behave(a=State.COMPLETE)
    await cluster.deploy(web)
    await cluster.update(web, version("v2"))
    await cluster.advance(11)
    assert Update.COMPLETED == cluster.update_state(web)


async def test_update_counts_its_tasks_after_the_clock_is_set_back(cluster):
    web = await cluster.deploy(container(replicas=3, update=config(monitor=5, delay=1)))
    await cluster.update(web, version("v2"))
    cluster.clock.set(seconds=-3600)
    await cluster.behave(v2=State.FAILED)
    await cluster.advance(30)
    assert Update.PAUSED == cluster.update_state(web)


async def test_failures_of_the_earlier_update_to_a_version_do_not_count_in_its_rollback(cluster):
    def release_with_rollback(spec):
        version("v3")(spec)
        spec.update.failure_action = "ROLLBACK"

    update = config(monitor=5, failure_action="CONTINUE")
    web = await cluster.deploy(container(update=update, restart=policy(delay=0)))
    await cluster.update(web, version("v2"))
    await cluster.crash(web)
    await cluster.advance(3600)
    await cluster.behave(v3=State.FAILED)
    await cluster.update(web, release_with_rollback)
    await cluster.advance(6)
    assert (Update.ROLLBACK_COMPLETED, ["v2"]) == (cluster.update_state(web), cluster.versions(web))


@pytest.mark.parametrize("new_leader", [False, True])
async def test_failure_at_the_very_end_of_the_monitor_period_counts(cluster, new_leader):
    web = await cluster.deploy(container(update=config(monitor=5)))
    await cluster.update(web, version("v2"))
    (new,) = cluster.running(web)
    start = new.meta.created_at if new_leader else new.status.applied_at

    def fail(task):
        task.status.state = State.FAILED
        task.status.applied_at.CopyFrom(start)
        task.status.applied_at.seconds += 5

    if new_leader:
        await cluster.stop()
    await cluster.change(new, fail)
    if new_leader:
        await cluster.start_leader()
    assert Update.PAUSED == cluster.update_state(web)

"""How the runs of jobs end, and what follows a failure."""

import pytest

from swarmd import api
from swarmd.api import tasks, times
from swarmd.rules.jobs import runs
from tests.unit.manager.orchestrators.cluster import State
from tests.unit.manager.orchestrators.scheduled_cluster import job, policy, service, version

FIRST_RUN = 40.1  # the fake clock starts at 22:13:20
SHUT_DOWN = "node was shut down"


async def start_run(cluster, labels=None, **fields):
    """Deploy a job that runs every minute, and wait for its first run."""
    labels = {"swarmd.cron": "* * * * *"} | (labels or {})
    backup = job(**{"labels": labels, "restart": policy("NONE")} | fields)
    backup.job_status.job_iteration.index = 0
    backup.job_status.last_execution.CopyFrom(times.timestamp(cluster.clock.now()))
    runs.publish(backup)
    await cluster.deploy(backup)
    await cluster.advance(FIRST_RUN)
    return backup


def message(cluster, backup):
    return cluster.get(backup).update_status.message


def hooks(cluster, backup):
    return list(filter(tasks.is_failure_hook, cluster.tasks(backup)))


async def end(cluster, task, **fields):
    await cluster.change(task, lambda stored: stored.status.MergeFrom(api.TaskStatus(**fields)))


async def shut_down_node(cluster, backup, name, state="DOWN"):
    await cluster.set_node(name, state=state, message=SHUT_DOWN)
    (task,) = (task for task in cluster.running(backup) if task.node_id == name)
    await cluster.change(
        task, lambda stored: tasks.mark_stopped_by_shutdown(stored.status, task.id)
    )


@pytest.mark.parametrize(
    ("status", "reason"),
    [
        ({"err": "x", "container": {"exit_code": 3}}, "exit code 3"),
        ({"err": "no\n  space"}, "no space"),
        ({"err": "x" * 300}, "x" * 200),
        ({}, "no reason given"),
    ],
    ids=["exit code", "error", "long error", "nothing"],
)
async def test_failed_run_reports_the_reason(cluster, status, reason):
    backup = await start_run(cluster, total=2, concurrent=2)
    first, second = cluster.running(backup)
    await end(cluster, second, state=State.FAILED, **status)
    assert runs.active(cluster.get(backup))
    await end(cluster, first, state=State.COMPLETE)
    assert message(cluster, backup).endswith(f": {reason}")


async def test_run_succeeds_if_a_retry_does(cluster):
    backup = await start_run(cluster, restart=policy(delay=0))
    await cluster.crash(backup)
    await end(cluster, *cluster.running(backup), state=State.COMPLETE)
    assert message(cluster, backup).startswith("run 1 completed")


async def test_run_continues_until_its_last_completion(cluster):
    backup = await start_run(cluster, total=2)
    await end(cluster, *cluster.running(backup), state=State.COMPLETE)
    assert runs.active(cluster.get(backup))
    assert [1] == [task.slot for task in cluster.running(backup)]


async def test_global_run_fails_if_one_node_fails(cluster):
    await cluster.add_nodes("b")
    await cluster.behave(a=State.COMPLETE, b=State.FAILED)
    assert runs.has_failed(cluster.get(await start_run(cluster, per_node=True)))


@pytest.mark.parametrize(
    ("change", "ending"),
    [({"availability": "DRAIN"}, "completed after 20s"), ({"state": "DOWN"}, "server was lost")],
)
async def test_global_run_fails_for_a_lost_node_but_not_for_a_drained_one(cluster, change, ending):
    await cluster.add_nodes("b")
    backup = await start_run(cluster, per_node=True)
    await cluster.set_node("b", **change)
    await cluster.advance(20)
    await end(cluster, cluster.running(backup)[0], state=State.COMPLETE)
    assert message(cluster, backup).endswith(ending)


@pytest.mark.parametrize("state", ["assigned", "stopped", "reconnecting"])
async def test_run_that_only_waits_for_a_node_ends_when_the_next_is_due(cluster, state):
    await cluster.add_nodes("b")
    await cluster.behave(a=State.COMPLETE)
    backup = await start_run(cluster, {"swarmd.node-loss": "replace"}, per_node=True)
    if state == "assigned":
        await cluster.set_node("b", state="DOWN", message=SHUT_DOWN)
    else:
        await shut_down_node(cluster, backup, "b")
    if state == "reconnecting":
        await cluster.change(
            cluster.desired(backup)[-1], lambda task: setattr(task.status, "state", State.PENDING)
        )
        await cluster.set_node("b", state="UNKNOWN")
    await cluster.advance(59)
    assert 1 == cluster.get(backup).job_status.job_iteration.index
    await cluster.advance(1)
    assert message(cluster, backup).startswith("run 2 completed")


@pytest.mark.parametrize("per_node", [False, True])
async def test_run_that_is_active_on_a_healthy_node_is_not_interrupted(cluster, per_node):
    await cluster.add_nodes("b")
    labels = {"swarmd.node-loss": "never"}
    backup = await start_run(cluster, labels, per_node=per_node)
    await cluster.set_node("a", state="DOWN", message=SHUT_DOWN)
    await cluster.advance(61)
    stored = cluster.get(backup)
    assert (1, True) == (stored.job_status.job_iteration.index, bool(runs.active(stored)))


async def test_hook_runs_where_the_last_task_exited_and_gets_the_reason(cluster):
    await cluster.add_nodes("b", "c")
    await cluster.set_node("a", availability="PAUSE")
    labels = {"swarmd.cron.on-failure": "notify"}
    backup = await start_run(cluster, labels, total=2, concurrent=2)
    for task in sorted(cluster.running(backup), key=lambda task: task.node_id):
        await cluster.advance(1)
        await cluster.report(task, State.FAILED)
    (hook,) = hooks(cluster, backup)
    assert ("c", 2) == (hook.node_id, hook.slot)
    assert ["sh", "-c", "notify"] == hook.spec.container.command
    assert [f"SWARMD_FAILURE={message(cluster, backup)}"] == hook.spec.container.env


@pytest.mark.parametrize("per_node", [False, True])
async def test_hook_avoids_a_node_that_takes_no_tasks(cluster, per_node):
    await cluster.add_nodes("b", availability="PAUSE")
    backup = await start_run(cluster, {"swarmd.cron.on-failure": "notify"}, per_node=per_node)
    await cluster.add_nodes("c")
    await cluster.set_node("a", availability="PAUSE")
    await cluster.behave(c=State.COMPLETE)
    await cluster.crash(backup)
    assert [("c", 0 if per_node else 1)] == [
        (hook.node_id, hook.slot) for hook in hooks(cluster, backup)
    ]


async def test_successful_run_starts_no_hook(cluster):
    await cluster.behave(a=State.COMPLETE)
    backup = await start_run(cluster, {"swarmd.cron.on-failure": "notify"})
    assert ([], 1) == (hooks(cluster, backup), len(cluster.tasks(backup)))


async def test_run_times_out_on_time(cluster):
    backup = await start_run(cluster, {"swarmd.cron.timeout": "7s"})
    await cluster.advance(6.7)
    assert runs.active(cluster.get(backup))
    await cluster.advance(0.3)
    assert message(cluster, backup).endswith("timed out after 7s")


async def test_invalid_schedule_of_an_older_manager_blocks_no_other_job(cluster):
    invalid = service(
        "invalid", labels={"swarm.cronjob.enable": "true", "swarm.cronjob.schedule": "x"}
    )
    await cluster.deploy(invalid, job("other", labels={"swarmd.cron": "x"}))
    assert cluster.running(await start_run(cluster))
    assert 0 == cluster.get(invalid).spec.task.force_update


@pytest.mark.parametrize("per_node", [False, True])
async def test_new_run_of_an_unscheduled_job_does_not_wait_for_the_old_one(cluster, per_node):
    batch = await cluster.deploy(job(per_node=per_node))
    cluster.ignores_stop.add(cluster.running(batch)[0].id)
    await cluster.update(batch, version("v2"))
    assert ["v1", "v2"] == cluster.versions(batch)


async def test_global_job_does_not_run_again_on_a_node_on_which_it_failed(cluster):
    batch = await cluster.deploy(job(per_node=True, restart=policy("NONE")))
    await cluster.crash(batch)
    await cluster.start_leader()
    assert 1 == len(cluster.tasks(batch))


async def test_global_job_runs_on_the_nodes_after_an_excluded_one(cluster):
    await cluster.add_nodes("b", "c")
    batch = job(per_node=True, placement={"constraints": ["node.id!=b"]})
    assert ["a", "c"] == cluster.locations(await cluster.deploy(batch))


async def test_deleted_task_of_a_job_is_run_again(cluster):
    batch = await cluster.deploy(job())
    await cluster.delete(*cluster.running(batch))
    assert ["a"] == cluster.locations(batch)


def cronjob(name="web", replicas=0, **options):
    labels = {"enable": "true", "schedule": "* * * * *"} | options
    labels = {f"swarm.cronjob.{key}": value for key, value in labels.items()}
    return service(name, replicas=replicas, labels=labels, restart=policy("NONE"))


@pytest.mark.parametrize("replicas", [0, None])
async def test_swarm_cronjob_service_that_is_created_later_runs_until_it_is_removed(
    cluster, replicas
):
    await cluster.behave(a=State.COMPLETE)
    backup, removed = cronjob(replicas=replicas, **{"skip-running": "true"}), cronjob("removed")
    await cluster.deploy(backup, removed)
    await cluster.delete(removed)
    await cluster.advance(FIRST_RUN + 60)
    stored = cluster.get(backup)
    assert (2, backup.spec.WhichOneof("mode")) == (
        stored.spec.task.force_update,
        stored.spec.WhichOneof("mode"),
    )


@pytest.mark.parametrize(("replicas", "run_count"), [(0, 1), (1, 0), (None, 0)])
async def test_swarm_cronjob_takes_over_only_while_it_has_replicas(cluster, replicas, run_count):
    original = service("original", image="crazymax/swarm-cronjob:1", replicas=replicas)
    backup = await cluster.deploy(original, service("nginx", image="nginx"), cronjob())
    await cluster.advance(FIRST_RUN)
    assert run_count == cluster.get(backup).spec.task.force_update


async def test_hook_does_not_return_to_the_node_of_an_earlier_run(cluster):
    await cluster.behave(a=State.COMPLETE)
    backup = await start_run(cluster, {"swarmd.cron.on-failure": "notify"}, image="nginx")
    await cluster.add_nodes("b", "c")
    await cluster.set_node("a", availability="PAUSE")
    await cluster.advance(60)
    (task,) = cluster.running(backup)
    await cluster.set_node("a", availability="ACTIVE")
    await cluster.behave()
    await cluster.deploy(service(placement={"constraints": ["node.id==a"]}))
    await cluster.set_node(task.node_id, availability="PAUSE")
    await cluster.crash(backup)
    assert {"b", "c"} == {task.node_id, hooks(cluster, backup)[0].node_id}


async def test_swarm_cronjob_service_that_gets_another_schedule_label_is_left_alone(cluster):
    backup = await cluster.deploy(cronjob())
    labels = {"swarmd.cron": "* * * * *"}
    await cluster.change(backup, lambda stored: stored.spec.annotations.labels.update(labels))
    await cluster.advance(FIRST_RUN)
    assert (0, None) == (cluster.get(backup).spec.task.force_update, cluster.clock.next_deadline)


async def test_run_that_was_skipped_is_not_made_up_when_the_active_one_stalls(cluster):
    await cluster.add_nodes("b")
    backup = await start_run(cluster, per_node=True)
    await cluster.set_node("b", state="DOWN", message=SHUT_DOWN)
    await cluster.advance(70)
    await end(cluster, cluster.running(backup)[0], state=State.COMPLETE)
    await cluster.advance(1)
    assert message(cluster, backup).startswith("run 1 failed after 1m10s")

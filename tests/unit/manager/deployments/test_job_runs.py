"""A job runs only for a recorded cause, and only once."""

import pytest

from swarmd import api
from swarmd.api import tasks
from swarmd.api.protos.deployments_pb2 import Deployment
from swarmd.errors import FailedPreconditionError
from swarmd.rules import labels
from swarmd.rules.jobs import runs
from swarmd.rules.jobs.runs import Run
from swarmd.rules.lifecycle import switching
from swarmd.rules.replicas.summary import Summary
from tests.unit.manager.common.history.releases import version_of
from tests.unit.manager.control_plane import Condition, State
from tests.unit.manager.deployments.stacks import member, migration, release, report
from workers.manager.common.facts import facts_of


@pytest.fixture
def ledger(plane):
    """The name and version of each job or migration that a node has started."""
    entries, seen, behave = [], set(), plane.behaviour

    def record(task):
        name = task.service_annotations.name
        if name != "web" and task.id not in seen:
            seen.add(task.id)
            entries.append((name, version_of(task.spec)))
        return behave(task)

    plane.behaviour = record
    return entries


def job(version=1, schedule="", **options):
    spec = migration(version)
    spec.annotations.name = "bill"
    spec.annotations.labels.update({labels.CRON: schedule} if schedule else {})
    for name, value in options.items():
        spec.annotations.labels[f"{labels.CRON}.{name}"] = value
    return spec


def history(plane, name="bill"):
    return [
        f"{Run.Cause.Name(run.cause)} {Run.Outcome.Name(run.outcome)}".lower()
        for run in plane.service(name).runs.entries
    ]


def status(plane, name="bill"):
    summary = Summary(facts_of(plane.store.view(), plane.service(name), plane.clock.now()))
    return f"{summary.state.value}: {summary.reason}"


async def succeed(plane, *specs, **fields):
    deployment = await plane.run(*specs, **fields)
    assert Deployment.SUCCEEDED == deployment.state, deployment.cause
    return deployment


async def operate(plane, action, name="bill"):
    return await plane.begin_operation(action, service_ids=[plane.service(name).id])


async def switch_stack(plane, action):
    deployment = await plane.finish(await plane.begin_operation(action, stacks=["shop"]))
    assert Deployment.SUCCEEDED == deployment.state, deployment.cause
    return deployment


async def reboot(plane):
    await plane.shut_down("a")
    await plane.start_leader()
    await plane.connect("a")
    await plane.wait(5)


async def test_removed_schedule_leaves_the_job_idle(plane, ledger):
    await succeed(plane, job(1, "@daily"))
    (warning,) = (await succeed(plane, job(1))).warnings
    assert "schedule_paused" in warning
    await succeed(plane, job(2))
    await succeed(plane, member("web", 1), prune=True)
    await succeed(plane, action=Deployment.ROLLBACK)
    await succeed(plane, job(3))
    assert [] == ledger
    assert status(plane).startswith("stopped: its schedule was removed")
    (start,) = (await plane.finish(await operate(plane, Deployment.START))).members
    assert "has no schedule: `swarmd restart bill` runs it" == start.remark
    await plane.finish(await operate(plane, Deployment.RESTART))
    assert ([("bill", 3)], ["request succeeded"]) == (ledger, history(plane))


async def test_start_says_how_to_resume_a_schedule_that_a_failed_deployment_paused(plane):
    plane.slow.add(("bill", 1))
    web = member("web", 1)
    web.update.monitor.seconds = 60
    deployment = await plane.begin(job(1, "@every 5s"), web)
    await plane.wait(10)
    plane.broken.add(("web", 1))
    await plane.report(plane.running(plane.service("web"))[0], State.FAILED)
    assert Deployment.FAILED == (await plane.finish(deployment)).state
    (start,) = (await plane.finish(await operate(plane, Deployment.START))).members
    assert (
        "has a paused schedule: `swarmctl service update --no-schedule-paused bill` resumes it"
        == start.remark
    )
    plane.slow.clear()
    await succeed(plane, job(1, "@every 5s"), member("web", 2))
    (start,) = (await plane.finish(await operate(plane, Deployment.START))).members
    assert "is not stopped" == start.remark


async def test_job_without_its_schedule_runs_once_others_need_it(plane, ledger):
    scheduled = migration(1)
    scheduled.annotations.labels[labels.CRON] = "@daily"
    await succeed(plane, scheduled)
    for version in (1, 1, 2):
        await succeed(plane, *release(version))
    assert [("migrate", 1), ("migrate", 2)] == ledger


async def test_forced_update_of_a_deployment_neither_starts_nor_ends_a_run(plane, ledger):
    plane.slow.add(("bill", 1))
    await succeed(plane, job(1, "@every 60s"))
    await succeed(plane, switching.forced(plane.service("bill").spec))
    assert [] == ledger
    await plane.wait(60)
    await succeed(plane, switching.forced(plane.service("bill").spec))
    assert ([("bill", 1)], ["schedule active"]) == (ledger, history(plane))


async def test_only_a_raised_counter_requests_a_run(plane, ledger):
    await plane.apply(job(1, "@daily"))
    await plane.apply(switching.forced(plane.service("bill").spec))
    await plane.apply(job(2, "@daily"))  # as a client that does not keep the counter
    assert ([("bill", 1)], ["request succeeded"]) == (ledger, history(plane))


@pytest.mark.parametrize("kind", ["job", "service", "removed"])
@pytest.mark.parametrize("is_automatic", [False, True])
async def test_rollback_runs_no_job(plane, ledger, kind, is_automatic):
    def specs(version):
        first, web = release(version)
        if kind == "service":
            first.replicated.replicas = 1
        return (
            (member("web", 2),) if (kind, version) == ("removed", 2) else (first, web, job(version))
        )

    await succeed(plane, *specs(1))
    if is_automatic:
        plane.broken.add(("web", 2))
    result = await plane.run(*specs(2), prune=True, rollback_on_failure=True)
    if not is_automatic:
        result = await succeed(plane, action=Deployment.ROLLBACK)
    assert result.state in (Deployment.SUCCEEDED, Deployment.ROLLED_BACK)
    assert (1, 1) == (ledger.count(("migrate", 1)), ledger.count(("bill", 1)))
    assert ({1}, "complete: ") == (set(plane.versions()), status(plane))
    is_untouched = is_automatic and kind == "removed"
    assert f"deployment {'succeeded' if is_untouched else 'skipped'}" == history(plane)[-1]


async def test_rollback_does_not_retry_a_job_that_nothing_needs(plane, ledger):
    await succeed(plane, job(), member("web", 1))
    await succeed(plane, job(), member("web", 2))
    plane.broken.add(("bill", 1))
    await plane.finish(await operate(plane, Deployment.RESTART))
    await succeed(plane, action=Deployment.ROLLBACK)
    await succeed(plane, job(), member("web", 3))
    assert ["deployment succeeded", "request failed"] == history(plane)
    assert status(plane).startswith("failed")


async def test_global_job_runs_on_a_node_that_joins_after_a_rollback(plane, ledger):
    for version in (1, 2):
        spec = job(version)
        spec.global_job.SetInParent()
        await succeed(plane, spec)
    await succeed(plane, action=Deployment.ROLLBACK)
    await plane.wait(5)
    await plane.connect("b")
    await plane.start_leader()
    await plane.connect("a", "b")
    assert [("bill", 1), ("bill", 2), ("bill", 1)] == ledger


@pytest.mark.parametrize("is_job", [True, False])
@pytest.mark.parametrize("rolls_back", [True, False])
async def test_previous_release_boots_after_an_interrupted_migration(
    plane, ledger, is_job, rolls_back
):
    def specs(version):
        first, web = release(version)
        first.task.restart.condition = Condition.ON_FAILURE
        if not is_job:
            first.replicated.replicas = 1
        return first, web

    await succeed(plane, *specs(1))
    plane.slow.add(("migrate", 2))
    deployment = await plane.begin(*specs(2), rollback_on_failure=rolls_back)
    await reboot(plane)
    assert (Deployment.ROLLED_BACK if rolls_back else Deployment.FAILED) == (
        await plane.finish(deployment)
    ).state
    assert ([("migrate", 1), ("migrate", 2)], [1, 1]) == (ledger, plane.versions())
    assert status(plane, "migrate").startswith("failed")
    plane.slow.clear()
    await succeed(plane, *specs(2))
    assert ([2, 2], False) == (plane.versions(), status(plane, "migrate").startswith("failed"))


async def test_interrupted_run_starts_the_failure_command_and_is_a_problem(plane, ledger):
    spec = job(1, "@every 60s", **{"on-failure": "notify"})
    spec.task.restart.condition = Condition.ANY
    plane.slow.add(("bill", 1))
    await succeed(plane, spec)
    await plane.wait(60)
    await reboot(plane)
    attempts = plane.tasks(plane.service("bill"))
    assert [False, True] == [tasks.is_failure_hook(task) for task in attempts]
    assert status(plane).startswith("failed: run 1 was interrupted")
    assert "its server was shut down; check its effects" in status(plane)


async def test_restart_runs_a_stopped_scheduled_job(plane, ledger):
    await succeed(plane, job(1, "@daily"))
    await plane.finish(await operate(plane, Deployment.STOP))
    assert (
        Deployment.SUCCEEDED == (await plane.finish(await operate(plane, Deployment.RESTART))).state
    )
    assert ([("bill", 1)], "scheduled: ") == (ledger, status(plane))


async def test_cancelled_run_is_shown_and_fails_the_command_that_awaits_it(plane):
    plane.slow.add(("bill", 1))
    await succeed(plane, job(1, "@daily"))
    restart = await operate(plane, Deployment.RESTART)
    await plane.wait(5)
    stop = await plane.finish(await operate(plane, Deployment.STOP))
    assert ["the run of bill was cancelled: check its effects"] == stop.warnings
    assert Deployment.FAILED == (await plane.finish(restart)).state
    assert status(plane).startswith("stopped: run 1 was cancelled after 5s")
    await plane.finish(await operate(plane, Deployment.START))
    assert "scheduled: run 1 was cancelled after 5s" == status(plane)


@pytest.mark.parametrize(("options", "is_advised"), [({}, True), ({"timeout": "1h"}, False)])
async def test_timeout_is_advised_only_if_there_is_none(plane, options, is_advised):
    plane.slow.add(("bill", 1))
    await succeed(plane, job(1, "@every 60s", **options))
    await plane.wait(190)
    assert "run 1 has not ended" in status(plane)
    assert is_advised == ("--schedule-timeout" in status(plane))


async def test_stop_and_start_do_not_hide_a_hung_job(plane):
    plane.slow.add(("bill", 1))
    await succeed(plane, job(1, "@every 60s"))
    await plane.wait(190)
    for action in (Deployment.STOP, Deployment.START):
        await plane.finish(await operate(plane, action))
    assert status(plane).startswith("failed: run 1 was cancelled")


@pytest.mark.parametrize(("limit", "versions"), [(1, [1, 1]), (0, [1])])
async def test_run_keeps_one_release(plane, ledger, limit, versions):
    def spec(version):
        result = job(version, "@every 60s")
        result.task.restart.MergeFrom(
            api.RestartPolicy(condition="ON_FAILURE", max_attempts=limit, delay={"seconds": 20})
        )
        return result

    plane.broken.add(("bill", 1))
    await succeed(plane, spec(1))
    await plane.wait(60)
    await succeed(plane, spec(2))
    await plane.wait(65)
    assert [*versions, 2] == [version for _, version in ledger]
    first, second = plane.service("bill").runs.entries
    assert (Run.FAILED, 1, len(versions)) == (first.outcome, first.revision, first.attempts)
    assert (Run.SUCCEEDED, 2) == (second.outcome, second.revision)


@pytest.mark.parametrize("schedule", ["", "@every 10s"])
async def test_job_without_replicas_is_stopped(plane, schedule):
    spec = job(1, schedule)
    spec.replicated_job.total_completions = 0
    await succeed(plane, spec)
    await plane.wait(30)
    assert ([], f"stopped: {runs.DISABLED}") == (history(plane), status(plane))
    with pytest.raises(FailedPreconditionError, match="bill cannot run"):
        await operate(plane, Deployment.RESTART)


async def test_global_run_waits_for_its_first_node(plane, ledger):
    spec = job(1, "@every 60s")
    spec.global_job.SetInParent()
    await succeed(plane, spec)
    await plane.shut_down("a")
    await plane.wait(65)
    assert (["schedule active"], "pending: no server can run it") == (history(plane), status(plane))
    await plane.connect("a")
    assert ([("bill", 1)], ["schedule succeeded"]) == (ledger, history(plane))


@pytest.mark.parametrize(
    ("policy", "expected"),
    [("run", ["schedule succeeded", "schedule missed"]), ("skip", ["schedule missed"])],
)
async def test_missed_times_are_recorded(plane, policy, expected):
    await succeed(plane, job(1, "0 * * * *", missed=policy))
    await plane.stop()
    plane.clock.set(seconds=3 * 3600)
    await plane.start_leader()
    await plane.connect("a")
    await plane.wait(5)
    assert expected == history(plane)


async def test_paused_times_are_recorded_and_the_record_is_bounded(plane):
    await succeed(plane, job(1, "@every 5s", paused="true"))
    await plane.wait(20)
    assert "scheduled: its schedule is paused" == status(plane)
    await succeed(plane, job(1, "@every 5s"))
    assert "the schedule was paused" == plane.service("bill").runs.entries[0].reason
    await plane.wait(150)
    assert ["schedule succeeded"] * runs.MAX_ENTRIES == history(plane)


async def test_added_schedule_lets_the_active_run_finish(plane, ledger):
    plane.slow.add(("bill", 1))
    await plane.apply(job())
    await plane.apply(job(1, "@daily"))
    await plane.report(*plane.running(plane.service("bill")), State.COMPLETE)
    assert ([("bill", 1)], ["deployment succeeded"]) == (ledger, history(plane))


@pytest.mark.parametrize("order", [1, -1])
async def test_job_cannot_change_between_a_schedule_and_boots(plane, order):
    at_boot = job()
    at_boot.annotations.labels["swarmd.run-at-boot"] = "true"
    first, second = (job(1, "@daily"), at_boot)[::order]
    await plane.apply(first)
    with pytest.raises(FailedPreconditionError, match="give the job another name"):
        await plane.apply(second)


async def test_rollback_runs_an_awaited_service_that_always_restarts(plane, ledger):
    for version in (1, 2):
        loop, web = release(version)
        loop.replicated.replicas, loop.task.restart.condition = 1, Condition.ANY
        await plane.run(loop, web)
    ledger.clear()
    await plane.run(action=Deployment.ROLLBACK, revision=1)
    assert ("migrate", 1) in ledger


async def test_removed_migration_of_a_failed_deployment_returns_as_finished(plane, ledger):
    plane.broken.add(("web", 1))
    assert Deployment.FAILED == (await plane.run(*release(1))).state
    await succeed(plane, member("web", 2), prune=True)
    plane.broken.clear()
    await succeed(plane, action=Deployment.ROLLBACK, revision=1)
    assert ([("migrate", 1)], {1}) == (ledger, set(plane.versions()))


async def test_repeated_first_deployment_runs_its_interrupted_migration(plane, ledger):
    first, web = release(1)
    first.replicated.replicas = 1
    plane.slow.add(("migrate", 1))
    deployment = await plane.begin(first, web)
    await reboot(plane)
    assert Deployment.FAILED == (await plane.finish(deployment)).state
    plane.slow.clear()
    await succeed(plane, first, web)
    assert [("migrate", 1)] * 2 == ledger


async def test_wait_for_the_rollback_of_a_single_job_ends(plane, ledger):
    for version in (1, 2):
        await plane.apply(job(version))
    request = plane._request(plane.service("bill"), job(2))
    request.rollback = request.PREVIOUS
    await plane.control.UpdateService(request, None)
    wait = await plane.finish(await plane.begin_wait(Deployment.RESTORE, "bill"))
    assert (Deployment.SUCCEEDED, [("bill", 1), ("bill", 2)]) == (wait.state, ledger)


async def test_job_that_completed_in_a_failed_deployment_is_not_repeated(plane, ledger):
    await succeed(plane, member("web", 1))
    plane.broken.add(("web", 2))
    failed = await plane.run(job(), member("web", 2), rollback_on_failure=True)
    assert Deployment.ROLLED_BACK == failed.state
    (warning,) = (await succeed(plane, job(), member("web", 3))).warnings
    assert warning.startswith("bill has already completed")
    assert ([("bill", 1)], "complete: ") == (ledger, status(plane))


async def test_start_of_a_stack_does_not_repeat_a_cancelled_run(plane, ledger):
    plane.slow.add(("bill", 1))
    await plane.apply(job())
    await plane.apply(member("web", 1))
    (warning,) = (await succeed(plane, action=Deployment.STOP)).warnings
    assert "of bill was cancelled" in warning
    (warning,) = (await succeed(plane, action=Deployment.START)).warnings
    assert "bill was cancelled: `swarmd start bill` runs it again" == warning
    assert ([("bill", 1)], [1]) == (ledger, plane.versions())
    await operate(plane, Deployment.START)
    await plane.wait(5)
    assert 2 == len(ledger)


async def test_start_of_a_stack_does_not_repeat_a_failed_run(plane, ledger):
    plane.broken.add(("bill", 1))
    await plane.apply(job())
    await plane.apply(member("web", 1))
    await succeed(plane, action=Deployment.STOP)
    (warning,) = (await switch_stack(plane, Deployment.START)).warnings
    assert "bill has failed: `swarmd start bill` runs it again" == warning
    assert ([("bill", 1)], [1]) == (ledger, plane.versions())
    assert status(plane).startswith("failed: ")
    await plane.finish(await operate(plane, Deployment.START))
    assert 2 == len(ledger)


@pytest.mark.parametrize("action", [Deployment.START, Deployment.RESTART])
@pytest.mark.parametrize("is_first", [True, False])
async def test_schedule_that_was_stopped_by_name_resumes_only_by_name(
    plane, ledger, action, is_first
):
    await succeed(plane, job(1, "@every 60s"), member("web", 1))
    if not is_first:
        await succeed(plane, action=Deployment.STOP)
    await plane.finish(await operate(plane, Deployment.STOP))
    await succeed(plane, job(2, "@every 60s"), member("web", 1))
    await succeed(plane, action=Deployment.STOP)
    (warning,) = (await switch_stack(plane, action)).warnings
    assert "bill was stopped by name: `swarmd start bill` resumes its schedule" == warning
    await plane.wait(130)
    assert ([], [1]) == (ledger, plane.versions())
    await plane.finish(await operate(plane, Deployment.START))
    await succeed(plane, action=Deployment.STOP)
    assert not (await switch_stack(plane, action)).warnings
    await plane.wait(60)
    assert [("bill", 2)] == ledger


@pytest.mark.parametrize("cause", ["rollback", "failure", "restart"])
async def test_side_effect_that_resumes_a_schedule_is_reported(plane, cause):
    await succeed(plane, job(1, "@daily"), member("web", 1))
    paused = job(1, "@daily")
    paused.annotations.labels[labels.CRON_PAUSED] = "true"
    if cause == "rollback":
        await succeed(plane, paused, member("web", 1))
        deployment = await succeed(plane, action=Deployment.ROLLBACK)
    elif cause == "failure":
        plane.broken.add(("web", 2))
        deployment = await plane.run(paused, member("web", 2), rollback_on_failure=True)
    else:
        await plane.finish(await operate(plane, Deployment.STOP))
        deployment = await plane.finish(await operate(plane, Deployment.RESTART))
    assert ["the schedule of bill has resumed"] == deployment.warnings


async def test_run_during_a_failed_migration_names_the_release_that_it_ran(plane, ledger):
    await succeed(plane, *release(1), report(1))
    plane.slow.update({("migrate", 2), ("report", 1)})
    deployment = await plane.begin(*release(2), report(2), rollback_on_failure=True)
    await plane.wait(60)
    plane.broken.add(("migrate", 2))
    plane.slow.remove(("migrate", 2))
    assert Deployment.ROLLED_BACK == (await plane.finish(deployment)).state
    plane.slow.clear()
    await plane.wait(10)
    (run,) = plane.service("report").runs.entries
    assert (Run.SUCCEEDED, 1) == (run.outcome, run.revision)
    assert [("report", 1)] == [entry for entry in ledger if entry[0] == "report"]


async def test_missed_run_waits_for_the_dependency_that_a_power_cut_has_ended(plane, ledger):
    spec = job(1, "@every 60s")
    spec.annotations.labels[labels.DEPENDS_ON] = "web=healthy"
    await succeed(plane, member("web", 1), spec)
    await plane.stop()
    del plane.agents["a"]
    await plane.wait(70)
    await plane.start_leader()
    (task,) = plane.tasks(plane.service("bill"))
    assert State.READY == task.desired_state


async def test_new_schedule_stays_stopped_if_its_deployment_fails_twice(plane, ledger):
    plane.broken.add(("web", 1))
    for _ in range(2):
        assert Deployment.FAILED == (await plane.run(member("web", 1), job(1, "@every 200s"))).state
    await plane.wait(210)
    assert [] == ledger


async def test_global_run_keeps_the_nodes_of_its_release(plane, ledger):
    first, second = job(1, "@every 60s"), job(2, "@every 60s")
    first.task.placement.constraints.append("node.id==a")
    for spec in (first, second):
        spec.global_job.SetInParent()
    await plane.connect("b")
    plane.slow.add(("bill", 1))
    await succeed(plane, first)
    await plane.wait(60)
    await succeed(plane, second)
    assert [("bill", 1)] == ledger

"""Restart conditions, attempt limits, backoff and slot occupancy."""

from itertools import pairwise
from random import Random

from hypothesis import given
from hypothesis import strategies as st

from swarmd import api
from swarmd.api import services, tasks, times
from swarmd.api.task_labels import TaskLabel
from swarmd.rules.lifecycle import task_restarts
from tests.support.objects import builders
from workers.manager.orchestrators.replica_restarts import restart_policy
from workers.manager.orchestrators.replica_restarts.restart_policy import Restart

Condition = api.RestartPolicy.RestartCondition
State = api.TaskState
NO_RESTART = Restart()
RESTART_LABELS = (TaskLabel.RESTART_ATTEMPT, TaskLabel.RESTART_FAILURES, TaskLabel.RESTART_DELAY)


def exited_task(service, state=State.FAILED, after=1.0, restart=NO_RESTART, created=1000.0):
    """Return a task that exited `after` seconds after it started."""
    task = builders.task(service, state=state)
    task.meta.created_at.CopyFrom(times.timestamp(created))
    if services.is_job(service):
        task.job_iteration.SetInParent()
    if restart.attempt:
        restart_policy.mark(task, restart)
    end = created + restart.delay_seconds + after
    task.status.applied_at.CopyFrom(times.timestamp(end))
    return task


def service(**policy):
    spec = api.TaskSpec(container=builders.container("nginx"))
    if policy:
        spec.restart.MergeFrom(api.RestartPolicy(**policy))
    return builders.service(task_spec=spec)


def job():
    result = builders.service()
    result.spec.replicated_job.total_completions = 1
    return result


def is_restarted(web, state, slot=()):
    task = exited_task(web, state)
    return restart_policy.should_restart(task, [*slot, task])


def test_default_policy_restarts_any_exit():
    assert is_restarted(service(), State.COMPLETE)
    assert is_restarted(service(), State.FAILED)


def test_policy_without_condition_never_restarts():
    assert not is_restarted(service(delay=times.duration(1)), State.FAILED)


def test_on_failure_ignores_completed_task():
    web = service(condition=Condition.ON_FAILURE)
    assert not is_restarted(web, State.COMPLETE)
    assert is_restarted(web, State.REJECTED)


def test_completed_job_task_is_never_restarted():
    assert not is_restarted(job(), State.COMPLETE)
    assert is_restarted(job(), State.FAILED)


def test_attempts_accumulate_per_slot():
    web = service(condition=Condition.ANY, max_attempts=2)
    fresh, second = exited_task(web), exited_task(web, restart=Restart(2, 0, 0))
    assert restart_policy.should_restart(fresh, [fresh])
    assert not restart_policy.should_restart(second, [fresh, second])


def test_only_restarts_in_the_window_count():
    web = service(condition=Condition.ANY, max_attempts=1, window=times.duration(30))
    old = exited_task(web, created=100, restart=Restart(1, 0, 0))
    new = exited_task(web, created=200, restart=Restart(2, 0, 0), after=100)
    assert restart_policy.should_restart(new, [old, new])
    soon = exited_task(web, created=200, restart=Restart(2, 0, 0), after=10)
    assert not restart_policy.should_restart(soon, [old, soon])


def test_new_spec_version_resets_counts():
    web = service(condition=Condition.ANY)
    task = exited_task(web, restart=Restart(4, 4, 20))
    web.spec_version.index += 1
    restart = restart_policy.next_restart(task, web, None, Random(0))
    assert Restart(1, 1, 5) == restart


def test_restart_details_round_trip_through_labels():
    task = builders.task()
    restart_policy.mark(task, Restart(4, 4, 20.25))
    assert (4, 4, 20.25) == tuple(label.read(task) for label in RESTART_LABELS)
    assert "created: restart 4 in 20 s (crash-looping)" == task.status.message
    assert (0, 0, 0) == tuple(label.read(builders.task()) for label in RESTART_LABELS)


def test_ordinary_restart_does_not_change_status():
    task = builders.task()
    restart_policy.mark(task, Restart(9, 1, 5))
    assert "created" == task.status.message


def test_no_delay_after_node_loss():
    web = service()
    running = exited_task(web, State.RUNNING)
    drained = builders.node(availability=api.NodeSpec.Availability.DRAIN)
    down = builders.node(state=api.NodeStatus.State.DOWN)
    for node in (drained, down):
        assert 0 == restart_policy.next_restart(running, web, node, Random(0)).delay_seconds


def test_stable_or_completed_task_resets_failures():
    web, loop = service(), Restart(7, 7, 100)
    completed = exited_task(web, State.COMPLETE, restart=loop)
    stable = exited_task(web, after=101, restart=loop)
    for task in (completed, stable):
        assert Restart(8, 0, 5) == restart_policy.next_restart(task, web, None, Random(0))


def test_host_loss_does_not_count_as_failure():
    web, loop = service(), Restart(4, 1, 5)
    task = exited_task(web, restart=loop)
    task.status.err = tasks.engine_lost_message(task.id)
    assert Restart(4, 1, 5) == restart_policy.next_restart(task, web, None, Random(0))


def test_engine_loss_restarts_after_last_attempt():
    web = service(condition=Condition.ON_FAILURE, max_attempts=2)
    task = exited_task(web, restart=Restart(2, 0, 0))
    assert not restart_policy.should_restart(task, [task])
    task.status.err = tasks.engine_lost_message(task.id, "Docker Engine")
    assert restart_policy.should_restart(task, [task])
    assert 2 == restart_policy.next_restart(task, web, None, Random(0)).attempt


def test_rejected_task_is_never_stable():
    web = service()
    task = exited_task(web, State.REJECTED, after=4000, restart=Restart(1, 1, 5))
    assert 2 == restart_policy.next_restart(task, web, None, Random(0)).failures


def test_max_attempts_disables_backoff():
    web = service(condition=Condition.ANY, max_attempts=99, delay=times.duration(2))
    task = exited_task(web, restart=Restart(9, 9, 2))
    assert 2 == restart_policy.next_restart(task, web, None, Random(0)).delay_seconds


@given(
    delay=st.one_of(st.none(), st.floats(0, 1000)),
    failures=st.integers(0, 60),
    seed=st.integers(0, 999),
)
def test_delay_stays_between_configured_value_and_maximum(delay, failures, seed):
    web = service()
    if delay is not None:
        web = service(condition=Condition.ANY, delay=times.duration(delay))
    delay = 5.0 if delay is None else delay
    task = exited_task(web, restart=Restart(failures + 1, failures, delay))
    restart = restart_policy.next_restart(task, web, None, Random(seed))
    assert restart.delay_seconds >= delay - 1e-6
    assert restart.delay_seconds <= max(delay, task_restarts.MAX_BACKOFF_SECONDS) + 1e-6
    if restart.failures <= task_restarts.FAILURES_BEFORE_BACKOFF:
        assert abs(delay - restart.delay_seconds) < 1e-6


@given(st.integers(0, 999))
def test_crash_loop_delay_increases(seed):
    web, rng = service(), Random(seed)
    restart, delays = Restart(), []
    for _ in range(12):
        restart = restart_policy.next_restart(exited_task(web, restart=restart), web, None, rng)
        delays.append(restart.delay_seconds)
    assert [5, 5] == delays[:2]
    assert all(later >= earlier for earlier, later in pairwise(delays[:7]))
    assert delays[-1] >= task_restarts.MAX_BACKOFF_SECONDS / 2


def test_empty_slot_has_no_occupants():
    assert [] == restart_policy.occupants([], service())


def test_removed_task_does_not_occupy_slot():
    web = service(condition=Condition.NONE)
    removed = builders.task(web, state=State.RUNNING, desired_state=State.REMOVE)
    assert [] == restart_policy.occupants([removed], web)


def test_final_task_occupies_slot_except_during_rollback():
    web = service(condition=Condition.NONE)
    task = builders.task(web, state=State.FAILED, desired_state=State.SHUTDOWN)
    assert [task] == restart_policy.occupants([task], web)
    web.update_status.state = api.UpdateStatus.UpdateState.ROLLBACK_STARTED
    assert [] == restart_policy.occupants([task], web)

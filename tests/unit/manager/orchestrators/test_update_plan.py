"""Planning of rolling updates, without a store."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from swarmd import api
from swarmd.api import conditions, times
from tests.support.objects import builders
from workers.manager.orchestrators import new_task
from workers.manager.orchestrators.update_plan import TRANSITIONS, Rollout

Action = api.UpdateConfig.FailureAction
State = api.TaskState
Update = api.UpdateStatus.UpdateState


class UpdateHarness:
    """The slots of a service that is being updated."""

    def __init__(self, replicas, **config):
        self.now = 100.0
        self.service = builders.service(replicas=replicas)
        self.service.spec.update.MergeFrom(api.UpdateConfig(**config))
        template = new_task.template(self.service, None, 0)
        self.slots = {n: [self._task(template, n, State.RUNNING)] for n in range(1, replicas + 1)}
        self.service.spec_version.index += 1
        self.service.spec.task.force_update += 1
        self.service.update_status.state = Update.UPDATING
        self.service.update_status.started_at.CopyFrom(times.timestamp(self.now))

    def rollout(self, observing_since=0.0):
        rollout = Rollout(self.service, observing_since=observing_since)
        for number in self.slots:
            self.observe(rollout, number)
        return rollout

    def observe(self, rollout, number):
        rollout.observe(number, self.slots[number], lambda _: None)

    def replace(self, slot):
        number = slot[0].slot
        for task in self.slots[number]:
            task.desired_state = max(task.desired_state, State.SHUTDOWN)
            task.status.state = State.SHUTDOWN
        replacement = self._task(new_task.template(self.service, None, 0), number, State.STARTING)
        replacement.meta.created_at.CopyFrom(times.timestamp(self.now))
        new_task.mark_update(replacement, self.service)
        self.slots[number].append(replacement)

    def report(self, number, state, host_time=None):
        """Report a state now. `host_time` is when it occurred according to the host."""
        task = api.Task()
        task.CopyFrom(self.slots[number][-1])
        task.status.state = state
        task.status.timestamp.CopyFrom(times.timestamp(host_time or self.now))
        task.status.applied_at.CopyFrom(times.timestamp(self.now))
        self.slots[number][-1] = task

    def update_all(self, rollout):
        """Replace every slot's task and report the new task as running."""
        while replace := rollout.step(self.now).replace:
            for slot in replace:
                self.replace(slot)
                self.report(slot[0].slot, State.RUNNING)
                self.observe(rollout, slot[0].slot)

    def in_progress(self):
        return [n for n, slot in self.slots.items() if slot[-1].status.state == State.STARTING]

    @staticmethod
    def _task(template, number, state):
        task = new_task.from_template(template, builders.new_id(), slot=number)
        task.status.state = state
        return task


def test_paused_and_completed_states_are_final():
    reachable = {state for transitions in TRANSITIONS.values() for state in transitions.values()}
    final = {state for state in Update.values() if state not in TRANSITIONS}
    ended = {Update.COMPLETED, Update.ROLLBACK_COMPLETED}
    assert {Update.PAUSED, Update.ROLLBACK_PAUSED} | ended == final
    assert reachable | {Update.UNKNOWN} == set(Update.values())
    after_rollback = TRANSITIONS[Update.ROLLBACK_STARTED].values()
    assert {Update.ROLLBACK_STARTED, Update.UPDATING}.isdisjoint(after_rollback)


def test_failure_after_completion_is_ignored():
    for ended in (Update.COMPLETED, Update.ROLLBACK_COMPLETED):
        harness = UpdateHarness(2, parallelism=0)
        harness.update_all(rollout := harness.rollout())
        harness.report(1, State.FAILED)
        harness.observe(rollout, 1)
        assert Update.PAUSED == rollout.step(harness.now).verdict.state
        harness.service.update_status.state = ended
        assert harness.rollout().step(harness.now).verdict is None


def test_new_leader_waits_one_monitor_period_before_completing():
    harness = UpdateHarness(2, parallelism=0, monitor=times.duration(5))
    harness.update_all(harness.rollout())
    harness.now += 60  # without a leader
    new = harness.rollout(observing_since=harness.now)
    assert (None, harness.now + 5) == (new.step(harness.now).verdict, new.step(harness.now).wake_at)
    assert Update.COMPLETED == new.step(harness.now + 5).verdict.state


def test_late_failure_report_uses_host_time():
    harness = UpdateHarness(2, parallelism=0, monitor=times.duration(5))
    harness.update_all(harness.rollout())
    failed_at = harness.now + 1
    harness.now += 60
    new = harness.rollout(observing_since=harness.now)
    harness.report(1, State.FAILED, failed_at)
    harness.observe(new, 1)
    assert Update.PAUSED == new.step(harness.now).verdict.state


@pytest.mark.parametrize(("seconds", "expected"), [(34, Update.PAUSED), (36, Update.COMPLETED)])
def test_local_restart_counts_until_30_seconds_after_the_monitor_period(seconds, expected):
    harness = UpdateHarness(2, parallelism=0, monitor=times.duration(5))
    harness.update_all(harness.rollout())
    harness.now += seconds  # without a leader
    harness.report(1, State.RUNNING)
    conditions.set_local_restarts(harness.slots[1][-1].status, 1)
    new = harness.rollout(observing_since=harness.now)
    assert expected == new.step(harness.now + 5).verdict.state


def test_manager_time_is_used_if_host_clock_went_back():
    harness = UpdateHarness(2, parallelism=0, monitor=times.duration(5))
    harness.update_all(rollout := harness.rollout())
    harness.now += 60
    harness.report(1, State.FAILED, host_time=30)
    harness.observe(rollout, 1)
    assert Update.COMPLETED == rollout.step(harness.now).verdict.state


def test_rollout_respects_parallelism():
    harness = UpdateHarness(5, parallelism=2)
    rollout = harness.rollout()
    first = rollout.step(harness.now).replace
    assert [1, 2] == [slot[0].slot for slot in first]
    for slot in first:
        harness.replace(slot)
        harness.observe(rollout, slot[0].slot)
    assert [] == rollout.step(harness.now).replace
    harness.report(1, State.RUNNING)
    harness.observe(rollout, 1)
    assert [3] == [slot[0].slot for slot in rollout.step(harness.now + 5).replace]


def test_start_first_waits_for_restarted_replacement():
    harness = UpdateHarness(1, order=api.UpdateConfig.UpdateOrder.START_FIRST)
    restarted = harness._task(new_task.template(harness.service, None, 0), 1, State.PREPARING)
    harness.slots[1].append(restarted)  # the update's own task failed and was reaped
    rollout = harness.rollout()
    assert (None, []) == (rollout.step(harness.now).verdict, rollout.step(harness.now).replace)
    assert not rollout.is_finished
    harness.report(1, State.RUNNING)
    harness.observe(rollout, 1)
    assert [harness.slots[1][0]] == rollout.step(harness.now).shut_down


def test_step_reports_next_wake_time():
    harness = UpdateHarness(2, parallelism=1, delay=times.duration(30), monitor=times.duration(7))
    rollout = harness.rollout()
    for number in (1, 2):
        harness.replace(harness.slots[number])
        harness.report(number, State.RUNNING)
        harness.observe(rollout, number)
        assert harness.now + 7 == rollout.step(harness.now).wake_at
        if number == 1:
            assert harness.now + 30 == rollout.step(harness.now + 7).wake_at
        harness.now += 30


def test_failure_ratio_is_compared_as_float32():
    harness = UpdateHarness(10, parallelism=0, max_failure_ratio=0.7, monitor=times.duration(5))
    rollout = harness.rollout()
    for number in harness.slots:
        harness.replace(harness.slots[number])
        harness.report(number, State.FAILED if number <= 7 else State.RUNNING)
        harness.observe(rollout, number)
    assert rollout.step(harness.now).verdict is None
    harness.report(8, State.FAILED)
    harness.observe(rollout, 8)
    assert Update.PAUSED == rollout.step(harness.now).verdict.state


def test_failed_slot_is_not_updated_again():
    harness = UpdateHarness(
        1, order=api.UpdateConfig.UpdateOrder.START_FIRST, failure_action=Action.CONTINUE
    )
    old = harness.slots[1][0]
    harness.replace(harness.slots[1])
    old.desired_state, old.status.state = State.RUNNING, State.RUNNING
    harness.report(1, State.FAILED)
    harness.slots[1][-1].desired_state = State.SHUTDOWN
    assert [] == harness.rollout().step(harness.now).replace


OUTCOMES = st.sampled_from([State.RUNNING, State.RUNNING, State.FAILED, State.COMPLETE])


@given(
    replicas=st.integers(1, 8),
    parallelism=st.integers(0, 4),
    delay=st.sampled_from([0, 3]),
    changes_leader=st.booleans(),
    data=st.data(),
)
def test_rollout_completes_within_parallelism_limit(
    replicas, parallelism, delay, changes_leader, data
):
    """This holds for any task outcomes, even with a leader change at every step."""
    harness = UpdateHarness(
        replicas,
        parallelism=parallelism,
        delay=times.duration(delay),
        monitor=times.duration(2),
        failure_action=Action.CONTINUE,
    )
    rollout, verdict = harness.rollout(), None
    for _ in range(200):
        rollout = harness.rollout() if changes_leader else rollout
        step = rollout.step(harness.now)
        verdict = step.verdict
        if verdict is not None and verdict.state != Update.UPDATING:
            break
        for slot in step.replace:
            harness.replace(slot)
            harness.observe(rollout, slot[0].slot)
        assert len(harness.in_progress()) <= (parallelism or replicas)
        if harness.in_progress():
            number = data.draw(st.sampled_from(harness.in_progress()))
            harness.report(number, data.draw(OUTCOMES))
            harness.observe(rollout, number)
        harness.now += data.draw(st.sampled_from([0.5, 1.0, 5.0]))
    assert verdict is not None
    assert Update.COMPLETED == verdict.state
    versions = [[task.spec_version.index for task in slot] for slot in harness.slots.values()]
    assert all([1, 2] == history for history in versions)


def test_paused_update_keeps_only_the_running_task_of_an_outdated_slot():
    harness = UpdateHarness(1)
    harness.replace(harness.slots[1])
    old, starting = harness.slots[1]
    old.desired_state = old.status.state = State.RUNNING
    harness.service.spec_version.index += 1
    harness.service.spec.task.force_update += 1
    harness.service.update_status.state = Update.PAUSED
    assert harness.rollout().step(harness.now).shut_down == [starting]


def test_unhealthy_new_task_holds_the_update_until_it_recovers():
    harness = UpdateHarness(3, parallelism=2)
    harness.replace(harness.slots[1])
    harness.report(1, State.RUNNING)
    conditions.set_unhealthy(harness.slots[1][-1].status, True)
    rollout = harness.rollout()
    step = rollout.step(harness.now + 600)
    assert ([], Update.UPDATING) == (step.replace, step.verdict.state)
    assert harness.slots[1][-1].id in conditions.UpdateCondition.HELD.detail(step.verdict)
    harness.service.update_status.message = step.verdict.message
    conditions.set_unhealthy(harness.slots[1][-1].status, False)
    harness.observe(rollout, 1)
    harness.now += 5
    harness.service.update_status.message = rollout.step(harness.now).verdict.message
    assert "update in progress" == harness.service.update_status.message
    assert 2 == len(rollout.step(harness.now).replace)


def test_unhealthy_old_task_is_replaced_first():
    harness = UpdateHarness(3, parallelism=1)
    conditions.set_unhealthy(harness.slots[3][0].status, True)
    assert [3] == [slot[0].slot for slot in harness.rollout().step(harness.now).replace]


def test_health_verdict_in_the_monitor_period_fails_the_update_before_the_task_exits():
    for seconds, expected in ((4, Update.PAUSED), (6, None)):
        harness = UpdateHarness(1, monitor=times.duration(5))
        harness.update_all(rollout := harness.rollout())
        harness.now += seconds
        conditions.set_stop_reason(harness.slots[1][-1].status, conditions.StopReason.UNHEALTHY)
        harness.observe(rollout, 1)
        verdict = rollout.step(harness.now).verdict
        assert expected == (verdict and verdict.state)


def test_first_task_that_loses_its_node_proves_nothing():
    update = UpdateHarness(2, parallelism=1)
    (first,) = update.rollout().step(update.now).replace
    update.replace(first)
    update.report(1, State.ORPHANED)
    assert [] == update.rollout().step(update.now + 60).replace

"""When a service counts as what it was asked to be, as given up, or as on its way."""

from dataclasses import dataclass
from random import Random

import pytest
from hypothesis import given
from hypothesis import strategies as st

from swarmd import api
from swarmd.api import labels, services
from swarmd.ctl.rollout.verdicts import Verdict, evaluate
from workers.manager.orchestrators import restart_policy

State = api.TaskState
Condition = api.RestartPolicy.RestartCondition
Update = api.UpdateStatus.UpdateState
NODE = "n1"


def service(
    replicas: int = 2, state: Update.ValueType | None = None, message: str = ""
) -> api.Service:
    one = api.Service(id="s", spec_version=api.Version(index=7))
    one.spec.replicated.replicas = replicas
    if state is not None:
        one.update_status.state = state
        one.update_status.message = message
    return one


def task(
    slot: int, state: State.ValueType = State.RUNNING, err: str = "", version: int = 7, at: int = 1
) -> api.Task:
    """As the manager leaves it: who ended is wanted no more."""
    desired = State.RUNNING if state <= State.RUNNING else State.SHUTDOWN
    one = api.Task(
        id=f"{slot}-{at}-{version}",
        slot=slot,
        node_id=NODE,
        desired_state=desired,
        spec_version=api.Version(index=version),
    )
    one.meta.created_at.seconds = at
    one.status.state, one.status.err = state, err
    one.status.timestamp.seconds = at
    return one


def starts(slot: int = 1, state: State.ValueType = State.STARTING, at: int = 99) -> api.Task:
    return task(slot, state, at=at)


def verdict(one: api.Service, *tasks: api.Task, **about: object) -> Verdict:
    return evaluate(one, tasks, [NODE], **about).verdict  # type: ignore[arg-type]


def test_all_replicas_running_is_converged():
    assert Verdict.CONVERGED == verdict(service(), task(1), task(2))


def test_a_missing_or_starting_replica_is_waited_for():
    assert Verdict.WAITING == verdict(service(), task(1))
    assert Verdict.WAITING == verdict(service(), task(1), task(2, State.STARTING))


def test_an_old_task_that_still_runs_is_waited_for():
    assert Verdict.WAITING == verdict(service(), task(1), task(2), task(2, version=6))


def test_tasks_that_ended_well_and_are_not_restarted_are_what_was_asked_for():
    progress = evaluate(service(), [task(1, State.COMPLETE), task(2, State.COMPLETE)])
    assert (Verdict.CONVERGED, True) == (progress.verdict, progress.is_final)
    assert (2, 2, "complete") == (progress.converged, progress.desired, progress.goal)


def test_some_may_have_ended_well_while_others_run():
    progress = evaluate(service(), [task(1, State.COMPLETE), task(2)])
    assert (Verdict.CONVERGED, False) == (progress.verdict, progress.is_final)


def test_a_failure_that_is_the_last_in_its_slot_fails_the_service_with_its_error():
    progress = evaluate(service(), [task(1, State.FAILED, "exit 3"), task(2)])
    assert (Verdict.FAILED, ("exit 3",)) == (progress.verdict, progress.reasons)
    assert progress.is_final
    assert "exit 3" == (progress.failed_task or api.Task()).status.err


def test_what_the_manager_has_not_decided_on_yet_is_waited_for():
    for state in (State.COMPLETE, State.FAILED):
        ended = task(1, state)
        ended.desired_state = State.RUNNING
        assert Verdict.WAITING == verdict(service(1), ended)


def test_a_failure_of_the_spec_before_counts_only_if_no_update_comes():
    progress = evaluate(service(1), [task(1, State.FAILED, "exit 3", version=6)])
    assert (Verdict.FAILED, False) == (progress.verdict, progress.is_final)


def test_a_service_that_is_held_failed_for_that_reason():
    progress = evaluate(
        service(), [starts(1, State.READY)], breaker_reasons=["5 tasks ended alike"]
    )
    assert (Verdict.FAILED, ("5 tasks ended alike",)) == (progress.verdict, progress.reasons)


def test_an_update_in_progress_is_waited_for():
    assert Verdict.WAITING == verdict(service(state=Update.UPDATING), task(1), task(2))
    assert Verdict.CONVERGED == verdict(service(state=Update.COMPLETED), task(1), task(2))


def test_whether_a_failure_ends_an_update_is_for_the_update_to_say():
    failed = task(1, State.FAILED, "exit 3")
    assert Verdict.WAITING == verdict(service(state=Update.UPDATING), failed, task(2))
    progress = evaluate(
        service(state=Update.PAUSED, message=f"update paused due to {failed.id}"), [failed, task(2)]
    )
    assert (Verdict.FAILED, failed) == (progress.verdict, progress.failed_task)


def test_a_rolled_back_update_failed_unless_it_was_to_go_back():
    done = service(state=Update.ROLLBACK_COMPLETED)
    assert Verdict.FAILED == verdict(done, task(1), task(2))
    assert Verdict.CONVERGED == verdict(done, task(1), task(2), goes_back=True)


def test_a_refused_task_fails_the_service_at_once():
    gone = task(1, State.REJECTED, "no such command")
    progress = evaluate(service(), [gone, starts(1), task(2)])
    assert (Verdict.FAILED, ("no such command",)) == (progress.verdict, progress.reasons)


@pytest.mark.parametrize("end", [State.FAILED, State.COMPLETE])
def test_one_quick_end_is_no_crash_loop_and_three_are(end: State.ValueType):
    ended = [task(1, end, at=at) for at in (1, 2, 3)]
    assert Verdict.WAITING == verdict(service(1), ended[0], starts())
    assert Verdict.FAILED == verdict(service(1), *ended, starts())


def test_a_program_that_goes_into_the_background_is_told_so():
    ended = [task(1, State.COMPLETE, at=at) for at in (1, 2, 3)]
    (reason,) = evaluate(service(1), [*ended, starts()]).reasons
    assert "goes into the background" in reason


def test_a_crash_loop_is_found_where_little_history_is_kept():
    successor = starts()
    successor.annotations.labels[labels.RESTART_ATTEMPT] = "3"
    assert Verdict.FAILED == verdict(service(1), task(1, State.FAILED), successor)


def test_old_failures_of_a_service_that_runs_when_asked_again_are_of_the_past():
    history = [*(task(1, State.FAILED, at=at) for at in (1, 2, 3)), running := task(1, at=9)]
    assert Verdict.CONVERGED == verdict(service(1), *history, steady=[running.id])


def test_failures_of_an_older_spec_do_not_count():
    failed = [task(1, State.FAILED, "exit 1", version=6, at=at) for at in (1, 2, 3)]
    assert Verdict.CONVERGED == verdict(service(), *failed, task(1, at=9), task(2))


def test_ends_after_a_long_life_are_no_crash_loop():
    ended = [task(1, State.COMPLETE, at=at) for at in (1, 100, 200)]
    for one in ended:
        one.status.timestamp.seconds += 90
    assert Verdict.WAITING == verdict(service(1), *ended, starts(at=300))


@pytest.mark.parametrize(
    ("end", "expected"), [(State.COMPLETE, Verdict.CONVERGED), (State.FAILED, Verdict.FAILED)]
)
def test_nobody_waits_an_hour_for_the_next_start(end: State.ValueType, expected: Verdict):
    hourly = service(1)
    hourly.spec.task.restart.condition = Condition.ANY
    hourly.spec.task.restart.delay.seconds = 3600
    successor = starts(state=State.READY)
    successor.desired_state = State.READY
    assert expected == verdict(hourly, task(1, end), successor)


def test_why_a_task_is_pending_is_told():
    waiting = task(1, State.PENDING, "no suitable node (insufficient resources on 1 node)")
    assert (waiting.status.err,) == evaluate(service(1), [waiting]).reasons


def test_a_task_that_waits_for_what_there_is_not_failed_for_that_reason():
    reason = "network support is unavailable: there is no routing mesh"
    progress = evaluate(service(1), [task(1, State.NEW, reason)])
    assert (Verdict.FAILED, (reason,)) == (progress.verdict, progress.reasons)
    assert Verdict.WAITING == verdict(service(1), task(1, State.NEW, "port 80 is not free"))


def test_no_replicas_are_converged_at_once():
    progress = evaluate(service(0), [])
    assert (Verdict.CONVERGED, True) == (progress.verdict, progress.is_final)


def test_a_global_service_is_judged_by_the_nodes_that_are_up():
    everywhere = api.Service(id="s", spec_version=api.Version(index=7))
    getattr(everywhere.spec, "global").SetInParent()
    here, gone = task(0), task(0, State.STARTING)
    gone.node_id = "n2"
    assert Verdict.CONVERGED == evaluate(everywhere, [here, gone], [NODE]).verdict
    assert Verdict.WAITING == evaluate(everywhere, [here, gone], [NODE, "n2"]).verdict
    assert Verdict.CONVERGED == evaluate(everywhere, [task(0, State.COMPLETE)], [NODE]).verdict
    assert Verdict.FAILED == evaluate(everywhere, [task(0, State.FAILED)], [NODE]).verdict


def job(total: int = 2) -> api.Service:
    one = api.Service(id="j")
    one.spec.replicated_job.total_completions = total
    one.job_status.job_iteration.index = 3
    return one


def run(slot: int, state: State.ValueType, err: str = "", iteration: int = 3) -> api.Task:
    one = task(slot, state, err)
    one.desired_state = State.COMPLETE if state <= State.COMPLETE else State.SHUTDOWN
    one.job_iteration.index = iteration
    return one


def test_a_job_is_done_when_all_of_this_run_are_complete():
    done = [run(slot, State.COMPLETE) for slot in (0, 1)]
    before = [run(slot, State.COMPLETE, iteration=2) for slot in (0, 1)]
    assert Verdict.CONVERGED == verdict(job(), *done)
    assert Verdict.WAITING == verdict(job(), *before, done[0])
    assert Verdict.WAITING == verdict(job(), done[0], run(1, State.RUNNING))
    progress = evaluate(job(), [done[0]])
    assert (1, 2, "complete") == (progress.converged, progress.desired, progress.goal)


def test_a_job_whose_failed_task_is_not_restarted_failed():
    failed = run(0, State.FAILED, "exit 1")
    assert Verdict.WAITING == verdict(job(), failed, run(0, State.STARTING))
    assert Verdict.FAILED == verdict(job(), failed)


# Made-up lives of a slot, restarted by the manager's own rule.

FAILS = (State.FAILED, State.REJECTED)


@dataclass
class Life:
    """What became of one slot."""

    tasks: list[api.Task]
    is_over: bool

    @property
    def last(self) -> State.ValueType:
        return self.tasks[-1].status.state


def live(one: api.Service, slot: int, ends: list[State.ValueType]) -> Life:
    """Start a task, end it so, and ask the restart policy; the next may run on."""
    history: list[api.Task] = []
    restart = restart_policy.Restart()
    for at, end in enumerate(ends, start=1):
        ended = task(slot, end, err="because", at=at)
        ended.spec.CopyFrom(one.spec.task)
        if services.is_job(one):
            ended.job_iteration.SetInParent()
        if history:
            restart_policy.mark(ended, restart)
        history.append(ended)
        if not restart_policy.should_restart(ended, history):
            return Life(history, is_over=True)
        restart = restart_policy.next_restart(ended, one, api.Node(id=NODE), Random(at))
    successor = task(slot, at=len(ends) + 1)
    if history:
        restart_policy.mark(successor, restart)
    return Life([*history, successor], is_over=False)


POLICIES = st.builds(
    api.RestartPolicy,
    condition=st.sampled_from(Condition.values()),
    max_attempts=st.integers(0, 4),
)
ENDS = st.lists(st.sampled_from([State.COMPLETE, *FAILS]), max_size=8)


@given(POLICIES, st.lists(ENDS, min_size=1, max_size=4))
def test_nobody_waits_for_what_will_not_come(
    policy: api.RestartPolicy, slots: list[list[State.ValueType]]
):
    one = service(len(slots))
    one.spec.task.restart.CopyFrom(policy)
    lives = [live(one, number, ends) for number, ends in enumerate(slots, start=1)]
    progress = evaluate(one, [each for life in lives for each in life.tasks])
    assert Verdict.WAITING != progress.verdict
    failed = any(life.is_over and life.last in FAILS for life in lives)
    if failed:
        assert (Verdict.FAILED, True) == (progress.verdict, progress.is_final)
        assert progress.reasons
    if all(life.is_over and life.last == State.COMPLETE for life in lives):
        assert (Verdict.CONVERGED, True) == (progress.verdict, progress.is_final)


@given(POLICIES, ENDS)
def test_who_starts_still_is_waited_for_until_it_is_a_crash_loop(
    policy: api.RestartPolicy, ends: list[State.ValueType]
):
    one = service(1)
    one.spec.task.restart.CopyFrom(policy)
    life = live(one, 1, ends)
    if life.is_over:
        return
    life.tasks[-1].status.state = State.STARTING
    expected = Verdict.WAITING
    if len(ends) >= max(3, policy.max_attempts + 1) or ends[-1:] == [State.REJECTED]:
        expected = Verdict.FAILED
    assert expected == evaluate(one, life.tasks).verdict

"""Tests for deciding whether a service has converged, has failed or is still in progress."""

from dataclasses import dataclass
from random import Random

import pytest
from hypothesis import given
from hypothesis import strategies as st

from swarmd import api
from swarmd.api import services
from swarmd.api.task_labels import TaskLabel
from swarmd.rules.releases.verdicts import Verdict, evaluate
from workers.manager.orchestrators.replica_restarts import restart_policy

State = api.TaskState
Condition = api.RestartPolicy.RestartCondition
Update = api.UpdateStatus.UpdateState
NODE = "n1"


def make_service(
    replicas: int = 2, state: Update.ValueType | None = None, message: str = ""
) -> api.Service:
    service = api.Service(id="s", spec_version=api.Version(index=7))
    service.spec.replicated.replicas = replicas
    if state is not None:
        service.update_status.state = state
        service.update_status.message = message
    return service


def make_task(
    slot: int, state: State.ValueType = State.RUNNING, err: str = "", version: int = 7, at: int = 1
) -> api.Task:
    """Build a task. As on a real manager, an exited task has the desired state SHUTDOWN."""
    desired = State.RUNNING if state <= State.RUNNING else State.SHUTDOWN
    task = api.Task(
        id=f"{slot}-{at}-{version}",
        slot=slot,
        node_id=NODE,
        desired_state=desired,
        spec_version=api.Version(index=version),
    )
    task.meta.created_at.seconds = at
    task.status.state, task.status.err = state, err
    task.status.timestamp.seconds = at
    return task


def starting_task(slot: int = 1, state: State.ValueType = State.STARTING, at: int = 99) -> api.Task:
    return make_task(slot, state, at=at)


def verdict(service: api.Service, *tasks: api.Task, **options: object) -> Verdict:
    return evaluate(service, tasks, [NODE], **options).verdict  # type: ignore[arg-type]


def test_all_replicas_running_is_converged():
    assert Verdict.CONVERGED == verdict(make_service(), make_task(1), make_task(2))


def test_waits_for_missing_or_starting_replica():
    assert Verdict.WAITING == verdict(make_service(), make_task(1))
    assert Verdict.WAITING == verdict(make_service(), make_task(1), make_task(2, State.STARTING))


def test_waits_for_old_task_to_stop():
    assert Verdict.WAITING == verdict(
        make_service(), make_task(1), make_task(2), make_task(2, version=6)
    )


def test_completed_tasks_without_restart_are_converged():
    progress = evaluate(
        make_service(), [make_task(1, State.COMPLETE), make_task(2, State.COMPLETE)]
    )
    assert (Verdict.CONVERGED, True) == (progress.verdict, progress.is_final)
    assert (2, 2, "complete") == (progress.converged, progress.desired, progress.goal)


def test_mix_of_completed_and_running_tasks_is_converged():
    progress = evaluate(make_service(), [make_task(1, State.COMPLETE), make_task(2)])
    assert (Verdict.CONVERGED, False) == (progress.verdict, progress.is_final)


def test_stopped_replica_is_not_counted_as_running():
    stopped = make_task(2, State.SHUTDOWN)
    stopped.annotations.labels["swarmd.replica-stopped"] = "true"
    progress = evaluate(make_service(), [make_task(1), stopped])
    assert (Verdict.CONVERGED, 1, 2) == (progress.verdict, progress.converged, progress.desired)


def test_failure_without_successor_fails_service():
    progress = evaluate(make_service(), [make_task(1, State.FAILED, "exit 3"), make_task(2)])
    assert (Verdict.FAILED, ("exit 3",)) == (progress.verdict, progress.reasons)
    assert progress.is_final
    assert "exit 3" == (progress.failed_task or api.Task()).status.err


def test_waits_for_restart_decision():
    for state in (State.COMPLETE, State.FAILED):
        exited = make_task(1, state)
        exited.desired_state = State.RUNNING
        assert Verdict.WAITING == verdict(make_service(1), exited)


def test_failure_of_previous_spec_is_not_final():
    progress = evaluate(make_service(1), [make_task(1, State.FAILED, "exit 3", version=6)])
    assert (Verdict.FAILED, False) == (progress.verdict, progress.is_final)


def test_open_circuit_breaker_fails_service():
    progress = evaluate(
        make_service(), [starting_task(1, State.READY)], breaker_reasons=["5 tasks failed"]
    )
    assert (Verdict.FAILED, ("5 tasks failed",)) == (progress.verdict, progress.reasons)


def test_waits_for_update_in_progress():
    assert Verdict.WAITING == verdict(
        make_service(state=Update.UPDATING), make_task(1), make_task(2)
    )
    assert Verdict.CONVERGED == verdict(
        make_service(state=Update.COMPLETED), make_task(1), make_task(2)
    )


def test_task_failure_during_update_counts_only_if_update_pauses():
    failed = make_task(1, State.FAILED, "exit 3")
    assert Verdict.WAITING == verdict(make_service(state=Update.UPDATING), failed, make_task(2))
    progress = evaluate(
        make_service(state=Update.PAUSED, message=f"update paused due to {failed.id}"),
        [failed, make_task(2)],
    )
    assert (Verdict.FAILED, failed) == (progress.verdict, progress.failed_task)


def test_rollback_is_a_failure_unless_requested():
    rolled_back = make_service(state=Update.ROLLBACK_COMPLETED)
    assert Verdict.FAILED == verdict(rolled_back, make_task(1), make_task(2))
    assert Verdict.CONVERGED == verdict(rolled_back, make_task(1), make_task(2), is_rollback=True)


def test_rejected_task_fails_service_immediately():
    rejected = make_task(1, State.REJECTED, "no such command")
    progress = evaluate(make_service(), [rejected, starting_task(1), make_task(2)])
    assert (Verdict.FAILED, ("no such command",)) == (progress.verdict, progress.reasons)


@pytest.mark.parametrize("final_state", [State.FAILED, State.COMPLETE])
def test_three_quick_exits_are_a_crash_loop(final_state: State.ValueType):
    exited = [make_task(1, final_state, at=at) for at in (1, 2, 3)]
    assert Verdict.WAITING == verdict(make_service(1), exited[0], starting_task())
    assert Verdict.FAILED == verdict(make_service(1), *exited, starting_task())


def test_daemonizing_program_is_reported():
    exited = [make_task(1, State.COMPLETE, at=at) for at in (1, 2, 3)]
    (reason,) = evaluate(make_service(1), [*exited, starting_task()]).reasons
    assert "daemonizes" in reason


def test_crash_loop_is_detected_with_truncated_history():
    successor = starting_task()
    successor.annotations.labels[TaskLabel.RESTART_ATTEMPT.key] = "3"
    assert Verdict.FAILED == verdict(make_service(1), make_task(1, State.FAILED), successor)


def test_earlier_failures_are_ignored_if_task_was_already_running():
    history = [
        *(make_task(1, State.FAILED, at=at) for at in (1, 2, 3)),
        running := make_task(1, at=9),
    ]
    assert Verdict.CONVERGED == verdict(make_service(1), *history, already_running=[running.id])


def test_failures_of_an_older_spec_do_not_count():
    failed = [make_task(1, State.FAILED, "exit 1", version=6, at=at) for at in (1, 2, 3)]
    assert Verdict.CONVERGED == verdict(make_service(), *failed, make_task(1, at=9), make_task(2))


def test_long_lived_tasks_are_not_a_crash_loop():
    exited = [make_task(1, State.COMPLETE, at=at) for at in (1, 100, 200)]
    for task in exited:
        task.status.timestamp.seconds += 90
    assert Verdict.WAITING == verdict(make_service(1), *exited, starting_task(at=300))


@pytest.mark.parametrize(
    ("final_state", "expected"),
    [(State.COMPLETE, Verdict.CONVERGED), (State.FAILED, Verdict.FAILED)],
)
def test_does_not_wait_for_long_restart_delay(final_state: State.ValueType, expected: Verdict):
    hourly = make_service(1)
    hourly.spec.task.restart.condition = Condition.ANY
    hourly.spec.task.restart.delay.seconds = 3600
    successor = starting_task(state=State.READY)
    successor.desired_state = State.READY
    assert expected == verdict(hourly, make_task(1, final_state), successor)


def test_pending_reason_is_reported():
    waiting = make_task(1, State.PENDING, "no suitable node (insufficient resources on 1 node)")
    reason = "cannot start: not enough free resources for its reservation"
    assert (reason,) == evaluate(make_service(1), [waiting]).reasons


def test_unsupported_network_feature_fails_service():
    reason = "network support is unavailable: there is no routing mesh"
    progress = evaluate(make_service(1), [make_task(1, State.NEW, reason)])
    assert (Verdict.FAILED, (reason,)) == (progress.verdict, progress.reasons)
    assert Verdict.WAITING == verdict(
        make_service(1), make_task(1, State.NEW, "port 80 is not free")
    )


def test_zero_replicas_converge_immediately():
    progress = evaluate(make_service(0), [])
    assert (Verdict.CONVERGED, True) == (progress.verdict, progress.is_final)


def test_global_service_considers_only_available_nodes():
    service = api.Service(id="s", spec_version=api.Version(index=7))
    getattr(service.spec, "global").SetInParent()
    running, on_other_node = make_task(0), make_task(0, State.STARTING)
    on_other_node.node_id = "n2"
    assert Verdict.CONVERGED == evaluate(service, [running, on_other_node], [NODE]).verdict
    assert Verdict.WAITING == evaluate(service, [running, on_other_node], [NODE, "n2"]).verdict
    assert Verdict.CONVERGED == evaluate(service, [make_task(0, State.COMPLETE)], [NODE]).verdict
    assert Verdict.FAILED == evaluate(service, [make_task(0, State.FAILED)], [NODE]).verdict


def make_job(total: int = 2) -> api.Service:
    service = api.Service(id="j")
    service.spec.replicated_job.total_completions = total
    service.spec.replicated_job.max_concurrent = total
    service.job_status.job_iteration.index = 3
    return service


def job_task(slot: int, state: State.ValueType, err: str = "", iteration: int = 3) -> api.Task:
    task = make_task(slot, state, err)
    task.desired_state = State.COMPLETE if state <= State.COMPLETE else State.SHUTDOWN
    task.job_iteration.index = iteration
    return task


def test_job_converges_when_current_iteration_completes():
    completed = [job_task(slot, State.COMPLETE) for slot in (0, 1)]
    previous_run = [job_task(slot, State.COMPLETE, iteration=2) for slot in (0, 1)]
    assert Verdict.CONVERGED == verdict(make_job(), *completed)
    assert Verdict.WAITING == verdict(make_job(), *previous_run, completed[0])
    assert Verdict.WAITING == verdict(make_job(), completed[0], job_task(1, State.RUNNING))
    progress = evaluate(make_job(), [completed[0]])
    assert (1, 2, "complete") == (progress.converged, progress.desired, progress.goal)


def test_job_fails_if_failed_task_is_not_restarted():
    failed = job_task(0, State.FAILED, "exit 1")
    assert Verdict.WAITING == verdict(make_job(), failed, job_task(0, State.STARTING))
    assert Verdict.FAILED == verdict(make_job(), failed)


# Property tests that simulate slots with the manager's real restart policy.

FAILURE_STATES = (State.FAILED, State.REJECTED)


@dataclass
class SlotHistory:
    """The tasks of a simulated slot, and whether restarts have stopped."""

    tasks: list[api.Task]
    is_over: bool

    @property
    def last(self) -> State.ValueType:
        return self.tasks[-1].status.state


def simulate_slot(
    service: api.Service, slot: int, final_states: list[State.ValueType]
) -> SlotHistory:
    """Exit tasks with the given states while the policy restarts them, then run a successor."""
    history: list[api.Task] = []
    restart = restart_policy.Restart()
    for at, final_state in enumerate(final_states, start=1):
        exited = make_task(slot, final_state, err="because", at=at)
        exited.spec.CopyFrom(service.spec.task)
        if services.is_job(service):
            exited.job_iteration.SetInParent()
        if history:
            restart_policy.mark(exited, restart)
        history.append(exited)
        if not restart_policy.should_restart(exited, history):
            return SlotHistory(history, is_over=True)
        restart = restart_policy.next_restart(exited, service, api.Node(id=NODE), Random(at))
    successor = make_task(slot, at=len(final_states) + 1)
    if history:
        restart_policy.mark(successor, restart)
    return SlotHistory([*history, successor], is_over=False)


POLICIES = st.builds(
    api.RestartPolicy,
    condition=st.sampled_from(Condition.values()),
    max_attempts=st.integers(0, 4),
)
FINAL_STATES = st.lists(st.sampled_from([State.COMPLETE, *FAILURE_STATES]), max_size=8)


@given(POLICIES, st.lists(FINAL_STATES, min_size=1, max_size=4))
def test_settled_slots_never_leave_service_waiting(
    policy: api.RestartPolicy, slots: list[list[State.ValueType]]
):
    service = make_service(len(slots))
    service.spec.task.restart.CopyFrom(policy)
    histories = [
        simulate_slot(service, number, final_states)
        for number, final_states in enumerate(slots, start=1)
    ]
    progress = evaluate(service, [task for history in histories for task in history.tasks])
    assert Verdict.WAITING != progress.verdict
    failed = any(history.is_over and history.last in FAILURE_STATES for history in histories)
    if failed:
        assert (Verdict.FAILED, True) == (progress.verdict, progress.is_final)
        assert progress.reasons
    if all(history.is_over and history.last == State.COMPLETE for history in histories):
        assert (Verdict.CONVERGED, True) == (progress.verdict, progress.is_final)


@given(POLICIES, FINAL_STATES)
def test_waits_for_starting_task_until_crash_loop(
    policy: api.RestartPolicy, final_states: list[State.ValueType]
):
    service = make_service(1)
    service.spec.task.restart.CopyFrom(policy)
    history = simulate_slot(service, 1, final_states)
    if history.is_over:
        return
    history.tasks[-1].status.state = State.STARTING
    expected = Verdict.WAITING
    if len(final_states) >= max(3, policy.max_attempts + 1) or final_states[-1:] == [
        State.REJECTED
    ]:
        expected = Verdict.FAILED
    assert expected == evaluate(service, history.tasks).verdict

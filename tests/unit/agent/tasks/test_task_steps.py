"""Tests for the task state transition table."""

from dataclasses import replace

import pytest
from hypothesis import given
from hypothesis import strategies as st

from swarmd import api
from swarmd.api import conditions, tasks
from swarmd.api.conditions import StopReason
from tests.support.objects import builders
from workers.agent.tasks import task_steps
from workers.agent.tasks.task_steps import STEPS, Call, Lifecycle, after_failure, is_terminal

State = api.TaskState
STATES = list(State.values())
AGENT_STATES = [state for state in STATES if state <= State.REJECTED]
states = st.sampled_from(STATES)
observable = st.sampled_from(AGENT_STATES)
RUNNING = Lifecycle(State.RUNNING, State.RUNNING)
EXITED = Lifecycle(State.FAILED, State.RUNNING)
VERDICTS = [StopReason.UNHEALTHY, StopReason.WATCHDOG, StopReason.LOST]
BY_AGENT = [*VERDICTS, StopReason.REQUESTED, StopReason.NODE_SHUTDOWN]
BY_ENGINE = [StopReason.EXTERNAL, StopReason.EXITED, StopReason.NOT_READY]


def next_step(observed, desired):
    return task_steps.next_step(Lifecycle(observed, State.NEW).assign(desired))


def next_call(state):
    step = task_steps.next_step(state)
    return step and step.call


@pytest.mark.parametrize(
    ("observed", "call", "state", "message"),
    [
        (State.NEW, Call.NOTHING, State.ACCEPTED, "accepted"),
        (State.PENDING, Call.NOTHING, State.ACCEPTED, "accepted"),
        (State.ASSIGNED, Call.NOTHING, State.ACCEPTED, "accepted"),
        (State.ACCEPTED, Call.NOTHING, State.PREPARING, "preparing"),
        (State.PREPARING, Call.PREPARE, State.READY, "prepared"),
        (State.READY, Call.NOTHING, State.STARTING, "starting"),
        (State.STARTING, Call.START, State.RUNNING, "started"),
        (State.RUNNING, Call.WAIT, State.COMPLETE, "finished"),
    ],
)
def test_steps_towards_running(observed, call, state, message) -> None:
    step = next_step(observed, State.RUNNING)
    assert step is not None
    assert (call, state, message) == (step.call, step.state, step.message)


def test_desired_ready_stops_after_prepare() -> None:
    assert Call.PREPARE == next_step(State.PREPARING, State.READY).call
    assert next_step(State.READY, State.READY) is None


def test_controller_calls_are_made_at_the_desired_state() -> None:
    for observed in (State.STARTING, State.RUNNING):
        assert STEPS[observed] == next_step(observed, observed)


def test_job_runs_to_completion() -> None:
    assert Call.WAIT == next_step(State.RUNNING, State.COMPLETE).call
    assert next_step(State.COMPLETE, State.COMPLETE) is None


@given(observed=observable, desired=st.sampled_from([State.SHUTDOWN, State.REMOVE]))
def test_unfinished_task_is_shut_down(observed, desired) -> None:
    step = next_step(observed, desired)
    if is_terminal(observed):
        assert step is None
    else:
        assert (Call.SHUTDOWN, State.SHUTDOWN) == (step.call, step.state)


@given(observed=states, desired=states)
def test_states_only_move_forward(observed, desired) -> None:
    step = next_step(observed, desired)
    if step is not None:
        assert step.state > observed
        assert observed <= max(desired, State.RUNNING)
        assert after_failure(observed) > observed


@given(observed=states, desired=states, failures=st.sets(st.sampled_from(list(Call))))
def test_steps_always_terminate(observed, desired, failures) -> None:
    """Every step advances the state, so there are at most as many steps as states."""
    for _ in STATES:
        step = next_step(observed, desired)
        if step is None:
            break
        observed = after_failure(observed) if step.call in failures else step.state
    assert next_step(observed, desired) is None


@given(observed=observable, changes=st.lists(states, max_size=6))
def test_remove_always_leads_to_a_terminal_state(observed, changes) -> None:
    for desired in [*sorted(changes), State.REMOVE]:
        while (step := next_step(observed, desired)) is not None:
            observed = step.state
    assert is_terminal(observed)


@pytest.mark.parametrize("observed", [state for state in AGENT_STATES if not is_terminal(state)])
def test_failure_state_depends_on_whether_the_task_started(observed) -> None:
    expected = State.REJECTED if observed < State.STARTING else State.FAILED
    assert expected == after_failure(observed)


def test_terminal_states_never_change() -> None:
    for observed in (State.COMPLETE, State.SHUTDOWN, State.FAILED, State.REJECTED):
        assert all(next_step(observed, desired) is None for desired in STATES)


@pytest.mark.parametrize(
    ("state", "call"),
    [
        *((RUNNING.stop(reason), Call.SHUTDOWN) for reason in BY_AGENT),
        *((RUNNING.stop(reason), Call.WAIT_STOPPED) for reason in BY_ENGINE),
        (RUNNING.stop(StopReason.LEASE_EXPIRED), Call.WAIT_STOPPED),
        (RUNNING.stop(StopReason.RESTART), Call.RESET),
        (RUNNING.unassign(), Call.SHUTDOWN),
        (RUNNING.unassign().reach(State.SHUTDOWN), Call.REMOVE),
        (replace(RUNNING, is_frozen=True), Call.WAIT),
        (Lifecycle(State.STARTING, State.RUNNING, is_frozen=True), Call.START),
        (Lifecycle(State.READY, State.RUNNING, is_frozen=True).shut_down_node(), None),
        (Lifecycle(State.READY, State.READY, started_locally=True), Call.NOTHING),
        (Lifecycle(State.READY, State.READY, started_locally=True).shut_down_node(), Call.SHUTDOWN),
        (RUNNING.shut_down_node(), Call.SHUTDOWN),
        (EXITED.restart(is_attempt=True), Call.RESET),
        (EXITED.assign(State.READY).restart(is_attempt=True), Call.RESET),
        (EXITED.restart(is_attempt=True).assign(State.SHUTDOWN), None),
        (EXITED.restart(is_attempt=True).unassign(), Call.REMOVE),
        (replace(EXITED, is_frozen=True).restart(is_attempt=True), None),
    ],
)
def test_rules(state, call) -> None:
    assert call == next_call(state)


@pytest.mark.parametrize("first", StopReason)
def test_only_a_stronger_reason_replaces_the_saved_one(first) -> None:
    groups = [BY_ENGINE, [StopReason.RESTART], [StopReason.LEASE_EXPIRED], BY_AGENT]
    rank = {reason: index for index, group in enumerate(groups) for reason in group}
    for second in StopReason:
        assert max(first, second, key=rank.get) is RUNNING.stop(first).stop(second).stop_reason
    assert EXITED == EXITED.stop(first)


def test_desired_state_reflects_local_decisions() -> None:
    assert RUNNING.stop(StopReason.UNHEALTHY).should_run
    assert State.SHUTDOWN == RUNNING.unassign().desired == RUNNING.shut_down_node().desired
    assert RUNNING.shut_down_node().reach(State.FAILED).should_run  # It resumes after the boot.


def test_reason_lasts_until_the_exit() -> None:
    stopping = replace(RUNNING.stop(StopReason.UNHEALTHY), is_replaceable=True)
    assert stopping == stopping.reach(State.RUNNING)
    assert EXITED == stopping.reach(State.FAILED)


def test_new_run_keeps_only_the_restart_count() -> None:
    new = Lifecycle(State.PREPARING, State.RUNNING, started_locally=True)
    assert new == RUNNING.stop(StopReason.RESTART).reach(State.PREPARING)
    assert new == EXITED.restart(is_attempt=False).reach(State.PREPARING)
    assert replace(new, restarts=1) == EXITED.restart(is_attempt=True).reach(State.PREPARING)


@pytest.mark.parametrize("reason", StopReason)
def test_state_is_restored_from_the_saved_status(reason) -> None:
    task = builders.task(state=State.RUNNING)
    task.status.err = "the engine is down"
    conditions.set_local_restarts(task.status, 2)
    task_steps.apply_stop_reason(task.status, reason, task, "verdict")
    assert replace(RUNNING, stop_reason=reason, restarts=2) == Lifecycle.of(task)
    assert ("verdict" if reason in VERDICTS else "the engine is down") == task.status.err


@pytest.mark.parametrize("observed", [State.READY, State.STARTING, State.RUNNING, State.FAILED])
def test_task_that_runs_before_its_turn_was_started_locally(observed) -> None:
    state = Lifecycle.of(api.Task(desired_state=State.READY, status={"state": observed}))
    assert (observed in (State.STARTING, State.RUNNING)) == state.started_locally


def final_status(reason, state, err="", code=0, image="host"):
    task = api.Task(id="t", spec={"container": {"image": image}})
    status = api.TaskStatus(state=state, err=err, container={"exit_code": code})
    task_steps.apply_stop_reason(status, reason, task, "task: bad: task: x")
    return status.state, status.err


@pytest.mark.parametrize("reason", VERDICTS)
def test_verdict_fails_the_task_whatever_its_exit_code(reason) -> None:
    failed = (State.FAILED, "task: bad: task: x")
    assert failed == final_status(reason, State.SHUTDOWN, image="nginx")
    assert failed == final_status(reason, State.SHUTDOWN, "unclean stop: killed", 137)
    killed = (State.FAILED, "task: non-zero exit (137): bad: task: x")
    assert killed == final_status(reason, State.SHUTDOWN, code=137, image="nginx")


def test_other_reasons_decide_the_final_status() -> None:
    lost, expired = tasks.engine_lost_message("t", "node"), StopReason.LEASE_EXPIRED
    assert (State.FAILED, lost) == final_status(StopReason.NODE_SHUTDOWN, State.SHUTDOWN)
    assert (State.FAILED, lost) == final_status(expired, State.FAILED, lost)
    text = conditions.TaskCondition.LEASE_EXPIRED.text()
    assert (State.FAILED, text) == final_status(expired, State.COMPLETE)
    assert (State.SHUTDOWN, "") == final_status(StopReason.REQUESTED, State.SHUTDOWN)
    assert (State.COMPLETE, "") == final_status(StopReason.EXITED, State.COMPLETE)


def test_node_shutdown_stops_a_prepared_task_only_if_the_agent_started_it():
    prepared = Lifecycle(State.READY, State.READY)
    assert prepared == prepared.shut_down_node()
    stopped = replace(prepared, started_locally=True).shut_down_node()
    assert StopReason.NODE_SHUTDOWN is stopped.stop_reason

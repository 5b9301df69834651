"""Tests for the task state transition table."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from swarmd import api
from workers.agent.tasks.task_steps import STEPS, Call, after_failure, is_terminal, next_step

State = api.TaskState
STATES = list(State.values())
AGENT_STATES = [state for state in STATES if state <= State.REJECTED]
states = st.sampled_from(STATES)
observable = st.sampled_from(AGENT_STATES)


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
    for observed in (State.PREPARING, State.STARTING, State.RUNNING):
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
    assert after_failure(observed) >= observed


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
        assert observed == after_failure(observed)
        assert all(next_step(observed, desired) is None for desired in STATES)

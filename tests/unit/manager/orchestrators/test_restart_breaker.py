"""Circuit breaker rules: failure counting, thresholds and state transitions."""

from random import Random

import pytest
from hypothesis import example, given
from hypothesis import strategies as st

from swarmd import api
from swarmd.api import tasks, times
from swarmd.api.protos.governor_pb2 import Breaker
from swarmd.rules.lifecycle import breakers
from tests.support.objects import builders
from workers.manager.orchestrators.replica_restarts import breaker_rules
from workers.manager.orchestrators.replica_restarts.breaker_rules import (
    FAILURE_THRESHOLD,
    Event,
    Failure,
    State,
    Streak,
)

Condition = api.RestartPolicy.RestartCondition


def failure(slot=1, node="n1", signature="exit code 3", at=1000.0, uptime=1.0) -> Failure:
    return Failure(slot, node, signature, at, uptime)


def streak(*failures: Failure) -> Streak:
    result = Streak(spec_version=1)
    for item in failures:
        result.add(item)
    return result


def failed_task(service, exit_code=3, uptime=1.0, **fields):
    task = builders.task(service, state=api.TaskState.FAILED, **fields)
    task.meta.created_at.CopyFrom(times.timestamp(1000))
    task.status.applied_at.CopyFrom(times.timestamp(1000 + uptime))
    task.status.container.exit_code = exit_code
    return task


def service(labels=None, **policy):
    spec = api.TaskSpec(container=builders.container())
    if policy:
        spec.restart.MergeFrom(api.RestartPolicy(**policy))
    return builders.service(task_spec=spec, labels=labels)


EXPECTED_TRANSITIONS = {
    (State.CLOSED, Event.TRIPPED): State.OPEN,
    (State.OPEN, Event.HOLD_EXPIRED): State.PROBING,
    (State.OPEN, Event.RECOVERED): State.CLOSED,
    (State.OPEN, Event.RESET): State.CLOSED,
    (State.PROBING, Event.PROBE_FAILED): State.OPEN,
    (State.PROBING, Event.RECOVERED): State.CLOSED,
    (State.PROBING, Event.RESET): State.CLOSED,
}


@pytest.mark.parametrize("event", Event)
@pytest.mark.parametrize("state", State.values())
def test_state_transitions(state, event):
    if (state, event) in EXPECTED_TRANSITIONS:
        assert EXPECTED_TRANSITIONS[state, event] == breaker_rules.next_state(state, event)
    else:
        with pytest.raises(AssertionError, match="invalid event"):
            breaker_rules.next_state(state, event)


def test_reset_closes_every_open_state():
    open_states = [state for state in State.values() if state != State.CLOSED]
    assert {State.CLOSED} == {breaker_rules.next_state(state, Event.RESET) for state in open_states}


@pytest.mark.parametrize(
    ("slots", "expected"), [(0, 0), (1, 1), (2, 2), (3, 3), (29, 3), (100, 10), (10_000, 1000)]
)
def test_min_failing_slots(slots, expected):
    assert expected == breaker_rules.min_failing_slots(slots)


def test_five_identical_failures_trip_single_slot():
    assert not streak(*[failure()] * (FAILURE_THRESHOLD - 1)).should_trip(
        slot_count=1, oldest_seconds=0
    )
    assert streak(*[failure()] * FAILURE_THRESHOLD).should_trip(slot_count=1, oldest_seconds=0)


def test_failures_in_one_of_three_slots_do_not_trip():
    assert not streak(*[failure(slot=1)] * 50).should_trip(slot_count=3, oldest_seconds=0)


def test_longer_running_task_prevents_trip():
    widespread = streak(*[failure(slot=index % 3, uptime=2.0) for index in range(9)])
    assert widespread.should_trip(slot_count=3, oldest_seconds=2.0)
    assert not widespread.should_trip(slot_count=3, oldest_seconds=2.1)


def test_different_signature_resets_streak():
    mixed = streak(*[failure()] * 4, failure(signature="exit code 1"), *[failure()] * 4)
    assert (4, "exit code 3") == (mixed.count, mixed.signature)
    assert not mixed.reached_threshold


def test_failures_outside_window_do_not_trip():
    assert not streak(*(failure(at=1000.0 + 600 * index) for index in range(20))).reached_threshold


def test_stable_task_resets_streak():
    web = service()
    result = breaker_rules.rebuild_streak(web, [failed_task(web, slot=index) for index in range(4)])
    assert 4 == result.count
    breaker_rules.record_failure(result, failed_task(web, uptime=100), web)
    assert (0, set()) == (result.count, result.slots)


@pytest.mark.parametrize(
    ("exempt", "web"),
    [
        (True, service(delay=times.duration(1))),
        (False, service(condition=Condition.ANY)),
        (False, service(condition=Condition.ON_FAILURE)),
        (True, service(condition=Condition.NONE)),
        (True, service(condition=Condition.ANY, max_attempts=3)),
        (True, service(labels={"swarmd.breaker": "off"})),
    ],
    ids=("a policy without a condition", "any", "on failure", "none", "max attempts", "label"),
)
def test_limited_policy_or_label_disables_breaker(exempt, web):
    assert exempt == breaker_rules.is_exempt(web)
    assert exempt == (not breaker_rules.counts_as_failure(failed_task(web), web))


def test_jobs_are_exempt():
    job = builders.service()
    job.spec.replicated_job.total_completions = 1
    assert breaker_rules.is_exempt(job)


def test_failures_during_update_do_not_count():
    web = service()
    web.update_status.state = api.UpdateStatus.UpdateState.UPDATING
    assert not breaker_rules.counts_as_failure(failed_task(web), web)


def test_old_spec_and_manager_failures_do_not_count():
    web = service()
    old, enforced = failed_task(web), failed_task(web)
    old.spec_version.index = 99
    enforced.status.ClearField("applied_at")
    assert not breaker_rules.counts_as_failure(old, web)
    assert not breaker_rules.counts_as_failure(enforced, web)


def test_task_lost_with_host_does_not_count():
    web = service()
    task = failed_task(web, exit_code=0)
    assert breaker_rules.counts_as_failure(task, web)
    task.status.err = tasks.engine_lost_message(task.id)
    assert not breaker_rules.counts_as_failure(task, web)


@pytest.mark.parametrize(
    ("error", "similar"),
    [
        ("No such image: web:9", "No such image: web:9"),
        ("port 32768 is taken", "port 32801 is taken"),
        ("container 4f1c0a9b2c3d4e5f is gone", "container aaaabbbbcccc1111 is gone"),
    ],
)
def test_signature_ignores_numbers_and_ids(error, similar):
    first, second = (
        breaker_rules.failure_signature(api.TaskStatus(err=text)) for text in (error, similar)
    )
    assert first == second


def test_signature_distinguishes_exit_codes():
    web = service()
    signatures = {
        breaker_rules.failure_signature(failed_task(web, exit_code=code).status)
        for code in (1, 1, 137)
    }
    assert {"exit code 1", "exit code 137"} == signatures


@given(st.integers(1, 10_000), st.integers(0, 2**32))
def test_hold_period_doubles_up_to_the_limit(times_opened, seed):
    seconds = breaker_rules.hold_seconds(builders.service(), times_opened, Random(seed))
    ceiling = min(30.0, 20.0 * 2 ** (min(times_opened, 64) - 1))
    assert ceiling / 2 <= seconds <= ceiling


_FAILURES = st.builds(
    failure,
    slot=st.integers(1, 4),
    node=st.sampled_from(["n1", "n2"]),
    signature=st.sampled_from(["exit code 1", "exit code 2"]),
    at=st.floats(0, 10_000),
    uptime=st.floats(0, 59),
)


@example([failure()] * (FAILURE_THRESHOLD - 1), 1, 0.0)
@given(st.lists(_FAILURES, max_size=40), st.integers(0, 12), st.floats(0, 100))
def test_breaker_never_trips_below_threshold(failures, slot_count, oldest):
    ordered = sorted(failures, key=lambda item: item.at)
    if streak(*ordered).should_trip(slot_count, oldest):
        tail = ordered[-FAILURE_THRESHOLD:]
        assert FAILURE_THRESHOLD == len(tail)
        assert len({item.slot for item in ordered}) >= breaker_rules.min_failing_slots(slot_count)
        assert 1 == len({item.signature for item in tail})
        assert tail[-1].at - tail[0].at <= breaker_rules.WINDOW_SECONDS
        assert oldest <= max(item.uptime for item in ordered)


def test_description_includes_cause_and_next_attempt():
    breaker = Breaker(
        state=State.OPEN, reason="exit code 3", failures=6, slots=3, nodes=1, spec_version=1
    )
    breaker.next_at.CopyFrom(times.timestamp(1040))
    assert (
        "held: 6 tasks in 3 slots on 1 node failed in the same way (exit code 3);"
        " next try in 40 s" == breakers.describe(breaker, 1000)
    )
    breaker.state = State.CLOSED
    assert "" == breakers.describe(breaker, 1000)
    assert "" == breakers.describe(None, 1000)

"""Updates, rollbacks and job runs converge no matter at which commit they are interrupted.

The simulation's invariants are also checked at every commit.
"""

from dataclasses import dataclass
from itertools import count

import pytest

from swarmd import api
from tests.simulation import interrupted
from tests.simulation.interrupted import (
    BAD,
    CHANGES,
    FAULTS,
    FIRST,
    ROLLBACK,
    SECOND,
    START_FIRST,
    Action,
    InterruptedScenario,
    Spec,
    in_sequence,
    roll_back,
    spec,
    update_to,
)

COMPLETED, ROLLED_BACK = "COMPLETED", "ROLLBACK_COMPLETED"
SOON, LATE = 2.0, 20.0  # during and after the previous operation
JOB_STATES = {"", "ROLLBACK_STARTED"}  # as in SwarmKit, a job's update status never advances
Outcome = tuple[str, str] | None


@dataclass(frozen=True)
class Change:
    """A service change and its expected outcome if it is not interrupted."""

    initial_spec: Spec
    begin: Action
    expected: Outcome


CASES = {
    "an update": Change(spec(), update_to(SECOND), (SECOND, COMPLETED)),
    "a start-first update": Change(spec(order=START_FIRST), update_to(SECOND), (SECOND, COMPLETED)),
    "a global update": Change(spec("global"), update_to(SECOND), (SECOND, COMPLETED)),
    "a failing update": Change(spec(failure_action=ROLLBACK), update_to(BAD), (FIRST, ROLLED_BACK)),
    "a rollback of an update": Change(
        spec(), in_sequence(SOON, update_to(SECOND), roll_back), (FIRST, ROLLED_BACK)
    ),
    "a rollback of a rollback": Change(
        spec(), in_sequence(LATE, update_to(SECOND), roll_back, roll_back), (SECOND, ROLLED_BACK)
    ),
    "a new run of a job": Change(spec("job"), update_to(SECOND), (SECOND, "")),
}


STRIDES = dict.fromkeys(CASES, 3) | {"a rollback of an update": 6, "a rollback of a rollback": 15}
"""Only every nth commit is interrupted. The faults use different offsets."""


def get_outcome(service: api.Service | None) -> Outcome:
    """Return the service's command and update state, or None if it was removed."""
    if service is None:
        return None
    state = api.UpdateStatus.UpdateState.Name(service.update_status.state)
    (command,) = service.spec.task.container.command
    return command, state if service.HasField("update_status") else ""


def collect_outcomes(case: Change, interruption: Action, first: int, stride: int) -> list[Outcome]:
    """Run the case repeatedly, interrupting it at commit `first`, `first + stride` and so on."""
    outcomes: list[Outcome] = []
    for at in count(first, stride):
        run = InterruptedScenario(case.initial_spec, case.begin, interruption, at)
        assert run.run().violation is None, f"at commit {at}"
        if not run.reached:
            return outcomes
        outcomes.append(get_outcome(run.service))
    raise AssertionError


@pytest.mark.parametrize("fault", FAULTS)
@pytest.mark.parametrize("case", CASES)
def test_fault_at_any_commit_does_not_change_outcome(case: str, fault: str) -> None:
    change = CASES[case]
    first = 1 + list(FAULTS).index(fault) % STRIDES[case]
    outcomes = collect_outcomes(change, FAULTS[fault], first, STRIDES[case])
    assert len(outcomes) > 2
    assert {change.expected} == set(outcomes)


@pytest.mark.parametrize("case", CASES)
def test_service_can_be_removed_at_any_commit(case: str) -> None:
    outcomes = collect_outcomes(CASES[case], CHANGES["the service is removed"], 1, STRIDES[case])
    assert outcomes[0] is None


@pytest.mark.parametrize("case", CASES)
@pytest.mark.parametrize("change", ["the service is updated again", "the service is rolled back"])
def test_second_change_at_any_commit_completes(case: str, change: str) -> None:
    states = {
        outcome and outcome[1]
        for outcome in collect_outcomes(CASES[case], CHANGES[change], 2, STRIDES[case])
    }
    assert states <= (JOB_STATES if "job" in case else {COMPLETED, ROLLED_BACK})


@pytest.mark.parametrize("case", CASES)
def test_uninterrupted_change_has_expected_outcome(case: str) -> None:
    change = CASES[case]
    run = InterruptedScenario(change.initial_spec, change.begin, interrupted.remove, at=10_000)
    assert run.run().violation is None
    assert change.expected == get_outcome(run.service)

"""The state machine of a subprocess."""

import itertools

import pytest

from swarmd.supervision.phases import TRANSITIONS, Event, InvalidTransitionError, Phase, next_phase

LEGAL = [
    (phase, event, target)
    for phase, targets in TRANSITIONS.items()
    for event, target in targets.items()
]
ILLEGAL = [pair for pair in itertools.product(Phase, Event) if pair[1] not in TRANSITIONS[pair[0]]]


def test_table_covers_all_phases():
    assert set(Phase) == set(TRANSITIONS)


@pytest.mark.parametrize(("phase", "event", "target"), LEGAL)
def test_valid_transition(phase, event, target):
    assert target is next_phase(phase, event)


@pytest.mark.parametrize(("phase", "event"), ILLEGAL)
def test_invalid_transition_raises(phase, event):
    with pytest.raises(InvalidTransitionError, match=f"{event.name} is not valid in {phase.name}"):
        next_phase(phase, event)


def test_every_phase_can_be_reached():
    reached, last = {Phase.STOPPED}, set()
    while reached != last:
        last = set(reached)
        reached |= {target for phase, _, target in LEGAL if phase in last}
    assert set(Phase) == reached


@pytest.mark.parametrize("phase", [Phase.STARTING, Phase.RUNNING, Phase.BACKOFF])
def test_every_active_phase_can_be_stopped(phase):
    assert next_phase(phase, Event.STOP) in {Phase.STOPPING, Phase.STOPPED}


def test_phase_names_match_supervisord():
    assert "STOPPED STARTING RUNNING BACKOFF STOPPING EXITED FATAL" == " ".join(Phase)

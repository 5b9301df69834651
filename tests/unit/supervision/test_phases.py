import itertools

import pytest

from swarmd.supervision.phases import TRANSITIONS, Event, InvalidTransitionError, Phase, next_phase

LEGAL = [
    (phase, event, then) for phase, moves in TRANSITIONS.items() for event, then in moves.items()
]
ILLEGAL = [pair for pair in itertools.product(Phase, Event) if pair[1] not in TRANSITIONS[pair[0]]]


def test_the_table_is_complete():
    assert set(Phase) == set(TRANSITIONS)


@pytest.mark.parametrize(("phase", "event", "then"), LEGAL)
def test_a_legal_move_leads_where_the_table_says(phase, event, then):
    assert then is next_phase(phase, event)


@pytest.mark.parametrize(("phase", "event"), ILLEGAL)
def test_what_is_absent_is_impossible(phase, event):
    with pytest.raises(InvalidTransitionError, match=f"{event.name} cannot come in {phase.name}"):
        next_phase(phase, event)


def test_every_phase_can_be_reached():
    reached, last = {Phase.STOPPED}, set()
    while reached != last:
        last = set(reached)
        reached |= {then for phase, _, then in LEGAL if phase in last}
    assert set(Phase) == reached


@pytest.mark.parametrize("phase", [Phase.STARTING, Phase.RUNNING, Phase.BACKOFF])
def test_a_stop_ends_every_phase_that_has_an_end(phase):
    assert next_phase(phase, Event.STOP) in {Phase.STOPPING, Phase.STOPPED}


def test_the_words_are_supervisords():
    assert "STOPPED STARTING RUNNING BACKOFF STOPPING EXITED FATAL" == " ".join(Phase)

"""The node's state machine."""

import itertools

import pytest

from swarmd.node.phases import TRANSITIONS, NodeEvent, NodePhase, next_phase
from swarmd.supervision.phases import InvalidTransitionError

LEGAL = [
    (phase, event, target)
    for phase, targets in TRANSITIONS.items()
    for event, target in targets.items()
]
ILLEGAL = [
    pair for pair in itertools.product(NodePhase, NodeEvent) if pair[1] not in TRANSITIONS[pair[0]]
]


def test_table_covers_all_phases():
    assert set(NodePhase) == set(TRANSITIONS)


@pytest.mark.parametrize(("phase", "event", "target"), LEGAL)
def test_valid_transition(phase, event, target):
    assert target is next_phase(phase, event)


@pytest.mark.parametrize(("phase", "event"), ILLEGAL)
def test_invalid_transition_raises(phase, event):
    with pytest.raises(InvalidTransitionError):
        next_phase(phase, event)

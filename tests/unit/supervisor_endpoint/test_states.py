"""The events that the endpoint sends for states that passed between two observations."""

import pytest
from supervisor.states import ProcessStates

from swarmd.supervisor_endpoint.states import steps


@pytest.mark.parametrize(
    "path",
    [
        "RUNNING",
        "STARTING STOPPING STOPPED",
        "RUNNING STOPPING STOPPED",
        "RUNNING EXITED STARTING",
        "STOPPED STARTING RUNNING EXITED",
        "STOPPED STARTING BACKOFF FATAL",
        "STOPPING STOPPED STARTING RUNNING",
        "FATAL STARTING RUNNING",
    ],
)
def test_unseen_states_get_their_events(path):
    codes = [getattr(ProcessStates, name) for name in path.split()]
    assert steps(codes[0], codes[-1]) == codes[1:]


@pytest.mark.parametrize("old", [ProcessStates.EXITED, ProcessStates.FATAL])
def test_stop_of_a_dead_process_has_no_event(old):
    assert steps(old, ProcessStates.STOPPED) == []

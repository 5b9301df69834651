"""The endpoint's exit statuses, and its events for states that passed between two observations."""

import pytest
from supervisor.states import ProcessStates

from swarmd import api
from swarmd.supervisor_endpoint.states import exit_status, steps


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


@pytest.mark.parametrize(("code", "status"), [(128, 128), (129, -1), (192, -1), (193, 193)])
def test_exit_code_of_a_signal_is_reported_as_in_supervisord(code, status):
    assert exit_status(api.Task(status={"container": {"exit_code": code}})) == status

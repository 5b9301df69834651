import pytest

from swarmd.rules.display import errors

STORED = {
    "task: non-zero exit (137): SIGKILL": "exit 137: SIGKILL",
    "task: unhealthy: 1 health checks failed in a row: task: {}": (
        "unhealthy: 1 health checks failed in a row: task: {}"
    ),
    "the host that ran task t is gone, and the task with it": "its host went down",
    "no suitable node": "cannot start: no server is ready",
    "no suitable node (host-mode port already in use on 2 nodes; 1 node not available for new"
    " tasks)": "cannot start: host-mode port already in use; a server is not ready, or is drained",
    "no suitable node (missing plugin on 1 node (network a requires b))": (
        "cannot start: missing plugin (network a requires b)"
    ),
    "pinned to box (the only node: insufficient resources on 1 node)": (
        "cannot start: not enough free resources for its reservation"
    ),
    "pinned to its data, which is missing on box; a remedy": "its data is missing on box; a remedy",
    "update paused due to failure or early termination of task t": (
        "update paused because a replica failed or exited early"
    ),
    "command: /bin/task does not exist on 1 node": "command: /bin/task does not exist on 1 node",
}


@pytest.mark.parametrize(("stored", "shown"), STORED.items())
def test_stored_condition_is_shown_in_plain_words(stored, shown):
    assert errors.describe(stored) == shown

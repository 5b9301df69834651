"""How long a task without a visible process waits for an unreachable engine."""

import pytest

from swarmd import api
from workers.agent.executors.docker.outages import Progress, patience

TASKS = {
    "service": api.Task(),
    "job": api.Task(job_iteration=api.Version(index=1)),
    "on-failure": api.Task(spec={"restart": {"condition": api.RestartPolicy.ON_FAILURE}}),
    "at-most-one": api.Task(service_annotations={"labels": {"swarmd.node-loss": "at-most-one"}}),
}


@pytest.mark.parametrize(
    ("task", "progress", "has_exited", "live_restore", "expected"),
    [
        ("service", Progress.STARTED, True, True, 0),
        ("at-most-one", Progress.STARTED, True, False, 0),
        ("on-failure", Progress.STARTED, True, False, 0),
        ("on-failure", Progress.STARTED, True, True, 10),
        ("job", Progress.STARTED, True, False, 10),
        ("at-most-one", Progress.UNSTARTED, False, False, 5),
        ("service", Progress.START_REQUESTED, False, True, 10),
        ("service", Progress.STARTED, False, False, 10),
        ("service", Progress.STARTED, False, True, None),
        ("at-most-one", Progress.START_REQUESTED, False, False, None),
        ("at-most-one", Progress.STARTED, False, False, None),
    ],
)
def test_patience(task, progress, has_exited, live_restore, expected):
    assert expected == patience(
        TASKS[task], progress, has_exited=has_exited, live_restore=live_restore
    )

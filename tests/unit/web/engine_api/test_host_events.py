"""Container events derived from snapshots of host tasks."""

import pytest

from swarmd import api
from workers.web.engine_api.host_events import changes


def snapshot(state: str, pid: int = 0) -> dict[str, api.Task]:
    return {"t": api.Task(id="t", status={"state": state, "container": {"pid": pid}})}


RUNNING, FAILED = snapshot("RUNNING", 7), snapshot("FAILED")


@pytest.mark.parametrize(
    ("before", "after", "expected"),
    [
        ({}, RUNNING, "create start"),
        ({}, FAILED, "create start die"),
        (RUNNING, RUNNING, ""),
        (RUNNING, FAILED, "die"),
        (RUNNING, snapshot("RUNNING", 8), "die start"),
        (RUNNING, {}, "die destroy"),
        (FAILED, FAILED, ""),
        (FAILED, RUNNING, "start"),
        (FAILED, {}, "destroy"),
    ],
)
def test_changes(before, after, expected):
    assert expected.split() == [event["Action"] for event in changes(before, after, 1)]

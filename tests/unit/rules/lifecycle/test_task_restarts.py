"""The restart delay of host processes, and the count of local restarts."""

from random import Random

import pytest

from swarmd import api
from swarmd.api import conditions
from swarmd.rules import defaults
from swarmd.rules.lifecycle import task_restarts
from tests.support.objects import builders

FAILED, COMPLETE = api.TaskState.FAILED, api.TaskState.COMPLETE


@pytest.mark.parametrize(
    ("policy", "state", "uptime", "previous", "bounds"),
    [
        ({}, FAILED, 6, 20, (0, 0)),
        ({}, FAILED, 0.1, 1, (0, 0)),
        ({}, FAILED, 0.1, 2, (1, 2)),
        ({}, FAILED, 2, 20, (15, 30)),
        ({"delay": {"seconds": 5}}, FAILED, 20, 20, (15, 30)),
        ({"delay": {"seconds": 90}}, FAILED, 2, 20, (90, 90)),
        ({}, COMPLETE, 1.2, 0, (0, 0)),
        ({}, COMPLETE, 0.1, 0, (5, 5)),
        ({"delay": {"seconds": 5}}, FAILED, 600, 0, (5, 5)),
        ({"max_attempts": 3}, FAILED, 600, 1, (0, 0)),
        ({"max_attempts": 3}, FAILED, 0.1, 1, (5, 5)),
    ],
)
def test_host_process_delay(policy, state, uptime, previous, bounds):
    task = builders.task(state=state)
    task.spec.restart.MergeFrom(api.RestartPolicy(**policy))
    failures = task_restarts.count_failures(task, previous, uptime)
    assert bounds[0] <= task_restarts.delay(task, failures, uptime, Random(0)) <= bounds[1]


@pytest.mark.parametrize(
    ("image", "label", "limit"),
    [("host", "", 30), ("nginx", "", 300), ("host", "10m", 600), ("nginx", "20s", 20)],
)
def test_backoff_limit(image, label, limit):
    task = builders.task(state=FAILED)
    task.spec.container.image = image
    task.service_annotations.labels["swarmd.restart-max-delay"] = label
    assert limit / 2 <= task_restarts.delay(task, 50, 2, Random(0)) <= limit


def test_inserting_defaults_does_not_give_a_host_process_a_delay():
    assert defaults.restarts_immediately(defaults.interpolate(builders.service().spec).task)


def test_local_restart_count_replaces_the_previous_count():
    status = api.TaskStatus(message="started")
    for count in (1, 12):
        conditions.set_local_restarts(status, count)
    assert (status.message, conditions.local_restarts(status)) == (
        "started (local restarts: 12)",
        12,
    )

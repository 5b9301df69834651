"""The delay before a restart, and the count of failures that determines it."""

from random import Random
from types import SimpleNamespace

import pytest

from swarmd import api
from swarmd.api import conditions, tasks
from swarmd.rules.lifecycle import task_restarts
from tests.support.objects import builders

State = api.TaskState


def exited(state=State.FAILED, image="host", **restart):
    task = builders.task(state=state)
    task.spec.container.image = image
    task.spec.restart.CopyFrom(api.RestartPolicy(condition="ANY", **restart))
    return task


@pytest.mark.parametrize(
    ("fields", "last_delay", "seconds"),
    [
        ({}, 100, 5),
        ({"delay": {}}, 0, 60),
        ({"image": "nginx"}, 0, 60),
        ({"image": "nginx"}, 100, 100),
    ],
)
def test_task_is_stable_after(fields, last_delay, seconds):
    task = exited(**fields)
    assert 4 == task_restarts.count_failures(task, 3, seconds - 0.1, last_delay)
    assert 0 == task_restarts.count_failures(task, 3, seconds, last_delay)


@pytest.mark.parametrize(
    ("fields", "failures", "uptime", "expected"),
    [
        ({}, 2, 0, 0),
        ({"state": State.COMPLETE}, 0, 1, 0),
        ({"state": State.COMPLETE}, 0, 0.9, 5),
        ({"max_attempts": 1}, 1, 0, 0),
        ({"max_attempts": 1}, 2, 0, 5),
        ({"image": "nginx"}, 2, 0, 5),
        ({"delay": {"seconds": 7}, "max_attempts": 9}, 8, 0, 7),
    ],
)
def test_delay_without_backoff(fields, failures, uptime, expected):
    assert expected == task_restarts.delay(exited(**fields), failures, uptime, Random(0))


@pytest.mark.parametrize(
    ("fields", "limits"),
    [
        ({}, [2, 4, 8, 16, 30, 30]),
        ({"image": "nginx"}, [10, 20, 40, 80, 160, 300]),
    ],
)
def test_backoff_doubles_from_the_third_failure(fields, limits):
    longest = SimpleNamespace(uniform=max, random=lambda: 1.0)
    assert limits == [
        task_restarts.delay(exited(**fields), failures, 0, longest) for failures in range(3, 9)
    ]


def test_task_that_its_node_stopped_restarts_at_once():
    task = exited(delay={"seconds": 7})
    tasks.mark_stopped_by_shutdown(task.status, task.id)
    assert 0 == task_restarts.delay(task, 5, 0, Random(0))


def test_count_of_local_restarts_is_shown_only_if_there_are_any():
    status = api.TaskStatus(message="started")
    conditions.set_local_restarts(status, 2)
    assert "started (local restarts: 2)" == status.message
    conditions.set_local_restarts(status, 0)
    assert "started" == status.message


def with_min_uptime(task, text):
    task.service_annotations.labels["swarmd.min-uptime"] = text
    return task


@pytest.mark.parametrize(("min_uptime", "seconds"), [("500ms", 0.5), ("2s", 2), ("90s", 90)])
@pytest.mark.parametrize("image", ["host", "nginx"])
def test_failure_after_min_uptime_is_not_a_crash_loop(image, min_uptime, seconds):
    task = with_min_uptime(exited(image=image), min_uptime)
    assert 4 == task_restarts.count_failures(task, 3, seconds - 0.1)
    assert 0 == task_restarts.count_failures(task, 3, seconds)


def test_rejection_backs_off_despite_min_uptime():
    assert 4 == task_restarts.count_failures(with_min_uptime(exited(State.REJECTED), "0s"), 3, 0)


@pytest.mark.parametrize("state", [State.COMPLETE, State.FAILED])
def test_worker_with_min_uptime_restarts_at_most_once_a_second(state):
    task = with_min_uptime(exited(state), "0s")
    assert 0.75 == task_restarts.delay(task, 0, 0.25, Random(0))


@pytest.mark.parametrize(("last_state", "uptime"), [(State.RUNNING, 3), (State.PREPARING, 0)])
def test_min_uptime_excludes_the_time_before_the_start(last_state, uptime):
    task = with_min_uptime(exited(last_state), "1s")
    task.meta.created_at.seconds, task.status.timestamp.seconds = 10, 100
    task_restarts.record_uptime(
        task, api.TaskStatus(state=State.FAILED, timestamp={"seconds": 103})
    )
    assert uptime == tasks.uptime_seconds(task)

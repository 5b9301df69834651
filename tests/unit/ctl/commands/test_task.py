"""Tests for sampling the tasks of a large service."""

from swarmd import api
from swarmd.ctl.commands.task import sample_tasks


def test_sample_limits_similar_tasks_and_lists_errors_first():
    def task(state: api.TaskState.ValueType, err: str = "") -> api.Task:
        return api.Task(status=api.TaskStatus(state=state, err=err))

    pending = [task(api.TaskState.PENDING, "no suitable node") for _ in range(1000)]
    starting = [task(api.TaskState.STARTING) for _ in range(1000)]
    failed = task(api.TaskState.FAILED, "exit 3")
    assert [failed, *pending[:2], *starting[:2]] == sample_tasks([*starting, *pending, failed])

"""Which tasks of a large service are shown."""

from swarmd import api
from swarmd.ctl.commands.task import sample_tasks


def test_of_tasks_that_fail_alike_a_few_are_shown_and_errors_come_first():
    def task(state: api.TaskState.ValueType, err: str = "") -> api.Task:
        return api.Task(status=api.TaskStatus(state=state, err=err))

    pending = [task(api.TaskState.PENDING, "no suitable node") for _ in range(1000)]
    starting = [task(api.TaskState.STARTING) for _ in range(1000)]
    failed = task(api.TaskState.FAILED, "exit 3")
    assert [failed, *pending[:2], *starting[:2]] == sample_tasks([*starting, *pending, failed])

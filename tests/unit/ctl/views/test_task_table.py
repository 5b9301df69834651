"""The rows of `service ps`."""

import pytest

from swarmd import api
from swarmd.api import conditions
from swarmd.ctl.views import task_table
from tests.support.objects import builders


@pytest.mark.parametrize(
    ("count", "suffix"), [(0, "ago"), (1, "ago (1 local restart)"), (3, "ago (3 local restarts)")]
)
def test_current_state_shows_local_restarts(count, suffix):
    task = builders.task(state=api.TaskState.RUNNING)
    task.status.timestamp.seconds = 1_700_000_000
    conditions.set_local_restarts(task.status, count)
    row = task_table._row(task_table.NamedTask(task, {}, {}), no_trunc=False, brief=False)
    assert str(row["CurrentState"]).endswith(suffix)

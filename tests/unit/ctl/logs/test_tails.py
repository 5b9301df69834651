"""The last lines of each replica."""

from swarmd import api
from swarmd.ctl.logs.tails import ReplicaTails
from swarmd.rules.runtime.task_logs import SLOT_ATTRIBUTE


def message(task_id, data, removed_slot=None):
    result = api.LogMessage(context=api.LogContext(task_id=task_id), data=data)
    if removed_slot:
        result.attrs.add(key=SLOT_ATTRIBUTE, value=removed_slot)
    return result


def test_earlier_runs_count_towards_their_replica():
    tasks = [api.Task(id="old", slot=1), api.Task(id="new", slot=1), api.Task(id="two", slot=2)]
    backlog = [
        message("gone", b"dropped\n", "1"),
        message("two", b"kept\n"),
        message("old", b"long "),
        message("old", b"line\n"),
        message("new", b"unfinished"),
    ]
    assert list(ReplicaTails(2, tasks)(backlog)) == backlog[1:]
    assert list(ReplicaTails(1, tasks)(backlog)) == [backlog[1], backlog[4]]

"""Save the exits that a stopped agent has missed, before their supervisord ends.

Only supervisord knows them, so the next agent would take the tasks for lost and run them again.
This is a program, because the CLI must not import the `workers` package:

    python -m workers.agent.executors.supervisor.unseen_exits STATE_DIR
"""

import asyncio
import contextlib
import sys
from pathlib import Path

from swarmd import api
from swarmd.api import conditions, times
from swarmd.api.settings import options
from swarmd.state import supervisords
from swarmd.state.state_dir import StateDir
from swarmd.state.task_file import Row, TaskFile
from workers.agent.executors.errors import ExecutorError
from workers.agent.executors.supervisor.controller import exit_error
from workers.agent.executors.supervisor.messages import ProgramStatus
from workers.agent.executors.supervisor.rpc import SupervisorClient


async def _list_exits(state_dir: StateDir) -> list[ProgramStatus]:
    """Return the programs that have exited by themselves."""
    programs: list[ProgramStatus] = []
    for url in supervisords.urls(state_dir):
        with (
            contextlib.closing(SupervisorClient(url)) as client,
            contextlib.suppress(ExecutorError),
        ):
            programs += (await client.changes("", 0, "")).programs
    return [item for item in programs if item.ended and item.state == "EXITED" and not item.failure]


def _with_exit(row: Row, program: ProgramStatus) -> Row:
    task = row.parse().task
    status = task.status
    if status.state != api.TaskState.RUNNING or conditions.stop_reason(status):
        return row
    if error := exit_error(program, options.of_task(task).exit_codes):
        status.state, status.err = api.TaskState.FAILED, str(error)
    else:
        status.state, status.message, status.err = api.TaskState.COMPLETE, "finished", ""
    status.container.pid, status.container.exit_code = 0, program.exit_code
    status.timestamp.CopyFrom(times.timestamp(program.ended_at))
    return row._replace(status=status.SerializeToString())


def main(state_dir: StateDir) -> None:
    exits = asyncio.run(_list_exits(state_dir))
    with contextlib.closing(TaskFile(state_dir)) as file:
        rows = file.read()
        ended = {item.id: _with_exit(rows[item.id], item) for item in exits if item.id in rows}
        if changes := {key: row for key, row in ended.items() if row != rows[key]}:
            file.write(changes)


if __name__ == "__main__":
    main(StateDir(Path(sys.argv[1])))

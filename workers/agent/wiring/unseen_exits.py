"""Save the exits that a stopped agent has missed, before their supervisord ends.

Only supervisord knows them, so the next agent would take the tasks for lost and run them again.
This is a program, because the CLI must not import the `workers` package:

    python -m workers.agent.wiring.unseen_exits STATE_DIR
"""

import asyncio
import contextlib
import sys
from pathlib import Path

from swarmd import api
from swarmd.api import conditions, times
from swarmd.common.clock import SystemClock
from swarmd.rules.settings import options
from swarmd.state import supervisords
from swarmd.state.state_dir import StateDir
from swarmd.state.task_file import read_tasks
from workers.agent.common.problems import Problems
from workers.agent.executors.errors import ExecutorError
from workers.agent.executors.supervisor.controller import exit_error
from workers.agent.executors.supervisor.messages import ProgramStatus
from workers.agent.executors.supervisor.rpc import SupervisorClient
from workers.agent.tasks.task_db import TaskDb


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


def _final_status(task: api.Task, program: ProgramStatus) -> api.TaskStatus:
    status = task.status
    if error := exit_error(program, options.of_task(task).exit_codes):
        status.state, status.err = api.TaskState.FAILED, str(error)
    else:
        status.state, status.message, status.err = api.TaskState.COMPLETE, "finished", ""
    status.container.pid, status.container.exit_code = 0, program.exit_code
    status.timestamp.CopyFrom(times.timestamp(program.ended_at))
    return status


async def main(state_dir: StateDir) -> None:
    exits = {program.id: program for program in await _list_exits(state_dir)}
    statuses = {
        task.id: _final_status(task, exits[task.id])
        for task in read_tasks(state_dir)  # It refuses a damaged file, which TaskDb would replace.
        if task.id in exits
        and task.status.state == api.TaskState.RUNNING
        and not conditions.stop_reason(task.status)
    }
    if statuses:
        async with TaskDb(state_dir, SystemClock(), Problems()) as db:
            for task_id, status in statuses.items():
                db.put_status(task_id, status)


if __name__ == "__main__":
    asyncio.run(main(StateDir(Path(sys.argv[1]))))

"""Stop the programs of a supervisord.conf stack in reverse order. The caller has closed its gate.

This calls the node's supervisords directly, and so needs neither a manager nor an agent:

    python -m workers.agent.executors.supervisor.stack_stop STATE_DIR STACK [--endpoint]
"""

import asyncio
import sys
from pathlib import Path

from swarmd.errors import SwarmError
from swarmd.rules import supervisor_programs
from swarmd.state.stack_gates import Gate
from swarmd.state.state_dir import StateDir
from swarmd.state.task_file import read_tasks
from workers.agent.executors.supervisor import holders


async def _stop(state_dir: StateDir, stack: str, *, with_endpoint: bool) -> None:
    gate = Gate.find(state_dir, stack)
    # A task that is past the gate is in both lists, even if its process has yet to start.
    async with holders.find(state_dir) as found:
        tasks = {
            task.id: task
            for task in read_tasks(state_dir)
            if (rank := supervisor_programs.rank_of(task))
            and rank.stack == stack
            and (rank.is_program or with_endpoint)
        }
        copies = [
            copy
            for holder in found
            for copy in holder.copies
            if copy.status.task_id in tasks and not copy.status.ended
        ]
        for copy in copies:
            gate.mark_stopped(copy.status.task_id)
        # The agent removes them. With an older plugin, it could miss the end of a removed one.
        await holders.stop(copies, tasks.values(), remove=False)


def _main(state_dir: str, stack: str, *flags: str) -> None:
    try:
        asyncio.run(_stop(StateDir(Path(state_dir)), stack, with_endpoint="--endpoint" in flags))
    except (OSError, SwarmError) as error:
        sys.exit(f"cannot stop the programs of {stack}: {error}")


if __name__ == "__main__":
    _main(*sys.argv[1:])

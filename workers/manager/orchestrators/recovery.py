"""Detection of work that a previous leader left unfinished.

A leader can fail between any two commits. This module finds tasks whose service was removed and
tasks that should have been restarted. The `replacements` module recovers delayed starts, and
`updater` recovers updates in progress.
"""

from collections.abc import Callable

from swarmd import api
from swarmd.api import tasks
from swarmd.common.concurrency import iter_cooperatively
from swarmd.store import ReadTx
from workers.manager.common.placement import causes

ServiceFilter = Callable[[api.Service | None], bool]


async def find_abandoned(tx: ReadTx) -> list[api.Task]:
    """Return the tasks of removed services that are not yet marked for removal."""
    return [
        task
        async for task in iter_cooperatively(tx.tasks.find())
        if tasks.belongs_to_service(task)
        and task.desired_state < api.TaskState.REMOVE
        and tx.services.get(task.service_id) is None
    ]


async def find_missed_restarts(tx: ReadTx, matches: ServiceFilter) -> dict[str, None]:
    """Return the IDs of the tasks of matching services that need a restart, as an ordered set."""
    service_ids = {service.id for service in tx.services.find() if matches(service)}
    return {
        task.id: None
        async for task in iter_cooperatively(tx.tasks.find() if service_ids else ())
        if task.service_id in service_ids and needs_restart(tx, task)
    }


def needs_restart(tx: ReadTx, task: api.Task) -> bool:
    """Return whether the task should run, but has exited or lost its node."""
    return tasks.is_wanted(task) and (
        tasks.is_terminal(task) or causes.has_lost_node(task, tx.nodes.get(task.node_id))
    )

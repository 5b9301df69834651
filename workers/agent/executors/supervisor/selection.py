"""Select the supervisord for a node's tasks, so that each runs once however the node was started.

1. The supervisord that holds the tasks keeps them. The node's parent, or else a private
   supervisord, is used only if there is none. An explicit address overrides both.
2. A stray is a running program that the agent cannot adopt: it is under another supervisord, or
   its task was given up. Strays are stopped, together with the other copies of their replicas.

The agent sees no program before both steps are complete, so it cannot report a task as lost or
replace it while its process exists.
"""

import asyncio
import contextlib
import os
from collections.abc import Collection, Sequence
from typing import Final

from swarmd import api
from swarmd.api import tasks
from swarmd.common.logs import fields, get_logger
from swarmd.rules.scheduling.node_problems import ProblemKind
from swarmd.state import supervisords
from swarmd.state.state_dir import StateDir
from workers.agent.common.problems import Problems
from workers.agent.executors.errors import TemporaryError
from workers.agent.executors.supervisor import holders, private_supervisord
from workers.agent.executors.supervisor.holders import Copy, Holder
from workers.agent.executors.supervisor.rpc import NoPluginError, SupervisorClient, UnreachableError

log = get_logger(__name__)

_PARENT_URL: Final = "SUPERVISOR_SERVER_URL"  # Set by supervisord for its children.
_SOURCE: Final = "stray programs"


async def select(
    state_dir: StateDir, configured: str, saved: Sequence[api.Task] | None, problems: Problems
) -> str:
    """Return the URL of a running supervisord, or raise TemporaryError.

    `saved` has all of the node's tasks, or is None if those are not known.
    """
    try:
        preferred = await _preferred_url(state_dir, configured)
        async with holders.find(state_dir, preferred) as running:
            default = preferred or supervisords.own_url(state_dir.supervisor)
            chosen = _choose(running, default, is_fixed=bool(configured))
            await _stop_strays(running, chosen, saved, problems)
            for holder in running:
                if holder is not chosen:
                    await holder.release()
    except OSError as error:
        raise TemporaryError(f"cannot look for this node's programs: {error}") from error
    url = chosen.url if chosen else preferred
    if not url:
        await private_supervisord.start(state_dir.supervisor)
        url = supervisords.own_url(state_dir.supervisor)  # The socket may have been relocated.
    await asyncio.to_thread(supervisords.record, state_dir, url)
    return url


async def _preferred_url(state_dir: StateDir, configured: str) -> str:
    """Return the supervisord for a node without tasks, or "" for the private one."""
    url = configured or os.environ.get(_PARENT_URL, "")
    if url in ("", supervisords.own_url(state_dir.supervisor)):
        return ""
    with contextlib.closing(SupervisorClient(url)) as client:
        try:
            await client.info()
        except (NoPluginError, UnreachableError) as error:
            may_hold_tasks = url in await asyncio.to_thread(supervisords.urls, state_dir)
            if configured or (may_hold_tasks and isinstance(error, UnreachableError)):
                raise
            log.info("not using the parent supervisord for tasks", extra=fields(reason=str(error)))
            return ""
    return url


def _choose(running: Collection[Holder], default: str, *, is_fixed: bool) -> Holder | None:
    """Return the supervisord that an agent used last, or else the default if it is running."""
    if not is_fixed and (used := [holder for holder in running if holder.copies]):
        return max(used, key=lambda holder: holder.last_start)
    return next((holder for holder in running if supervisords.is_same(holder.url, default)), None)


async def _stop_strays(
    running: Collection[Holder],
    chosen: Holder | None,
    saved: Sequence[api.Task] | None,
    problems: Problems,
) -> None:
    current = {task.id for task in saved or () if not tasks.lost_engine(task)}

    def is_given_up(copy: Copy) -> bool:
        return saved is not None and copy.status.task_id not in current

    copies = holders.running_copies(running)
    strays = [copy for copy in copies if copy.holder is not chosen or is_given_up(copy)]
    if not strays:
        return
    names = ", ".join(sorted({copy.group for copy in strays}))
    replicas = {copy.replica for copy in strays}
    affected = [copy for copy in copies if copy.replica in replicas]
    if len(affected) > len(replicas) or any(map(is_given_up, strays)):
        message = (
            f"{names} had an unsupervised copy and may have run twice. swarmd stops the newer copy"
            " first, then the older. Check the data; `swarmd restart` clears this warning"
        )
        problems.set(ProblemKind.STATE, message, source=_SOURCE)
    waiting = f"cannot start host processes until the old copies of {names} have stopped"
    problems.set(ProblemKind.PROCESSES, waiting, source=_SOURCE)
    try:
        await holders.stop(affected, saved or (), remove=True)
    finally:
        problems.set(ProblemKind.PROCESSES, "", source=_SOURCE)

"""Stop all tasks for a node shutdown, dependents first.

Every wait is bounded, so a shutdown completes without a manager or a responsive engine.
"""

from collections.abc import Iterable
from typing import Final

from swarmd import api
from swarmd.api import tasks
from swarmd.common.clock import Clock
from swarmd.common.concurrency import time_limit
from swarmd.common.logs import fields, get_logger
from swarmd.rules.lifecycle.shutdown import Phase
from swarmd.rules.networking import domains
from workers.agent.agent import Agent
from workers.agent.common.stop_order import stop_dependents_first
from workers.agent.tasks.task_manager import TaskManager
from workers.agent.tasks.task_set import TaskSet

log = get_logger(__name__)

_PROPAGATION_SECONDS: Final = 0.5  # for other nodes to update their load balancing rules
_STOP_MARGIN_SECONDS: Final = 20.0  # on top of the grace period: connection draining and SIGKILL
_REPORT_SECONDS: Final = 5.0


async def shut_down(agent: Agent, task_set: TaskSet, clock: Clock) -> None:
    """Notify the manager, stop every task, and report the result."""
    # Standalone containers belong to the engine, and need their addresses again after a reboot.
    managers = [
        manager
        for manager in task_set.begin_shutdown()
        if not manager.task.spec.HasField("attachment")
    ]
    log.info("node is shutting down: stopping tasks", extra=fields(tasks=len(managers)))
    is_announced = await agent.announce_shutdown(Phase.STOPPING)
    if is_announced and any(manager.task.networks for manager in managers):
        await clock.sleep(_PROPAGATION_SECONDS)
    await stop_in_order(managers, task_set.assigned())
    try:
        async with time_limit(_REPORT_SECONDS):
            await task_set.flush(to_manager=bool(agent.manager))
    except TimeoutError:
        log.warning("could not report the stopped tasks before shutdown")
    else:
        await agent.announce_shutdown(Phase.STOPPED)


async def stop_in_order(managers: Iterable[TaskManager], known: Iterable[api.Task]) -> None:
    """Stop each service as soon as the local tasks that depend on it have stopped."""
    await stop_dependents_first(managers, lambda manager: manager.task, _stop, known)


async def _stop(manager: TaskManager) -> None:
    try:
        async with time_limit(domains.stop_seconds(manager.task) + _STOP_MARGIN_SECONDS):
            await manager.stop_for_shutdown()
    except TimeoutError:
        details = fields(task=tasks.name(manager.task), reason=manager.status.err or "timeout")
        log.warning("task did not stop: continuing the shutdown", extra=details)

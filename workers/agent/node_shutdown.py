"""Stop all tasks for a node shutdown, dependents first.

Every wait is bounded, so a shutdown completes without a manager or a responsive engine.
"""

import asyncio
from collections import defaultdict
from collections.abc import Iterable
from typing import Final

from swarmd.api import tasks
from swarmd.api.lifecycle import dependencies
from swarmd.api.lifecycle.shutdown import Phase
from swarmd.api.networking import domains
from swarmd.api.settings import options
from swarmd.clock import Clock
from swarmd.concurrency import time_limit
from swarmd.logs import fields, get_logger
from workers.agent.agent import Agent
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
    await stop_in_order(managers)
    try:
        async with time_limit(_REPORT_SECONDS):
            await task_set.flush(to_manager=bool(agent.manager))
    except TimeoutError:
        log.warning("could not report the stopped tasks before shutdown")
    else:
        await agent.announce_shutdown(Phase.STOPPED)


async def stop_in_order(managers: Iterable[TaskManager]) -> None:
    """Stop each service as soon as the local tasks that depend on it have stopped."""
    by_service: defaultdict[str, list[TaskManager]] = defaultdict(list)
    dependents: defaultdict[str, list[str]] = defaultdict(list)
    for manager in managers:
        name = manager.task.service_annotations.name
        by_service[name].append(manager)
        for dependency in options.of_task(manager.task).depends_on:
            if name not in dependents[dependency]:
                dependents[dependency].append(name)
    # Tasks keep the labels they were created with, so old and new ones can form a cycle.
    while cycle := dependencies.cycle(dependents):
        dependents[cycle[0]].remove(cycle[1])
    stopped = {name: asyncio.Event() for name in by_service}

    async def stop_service(name: str) -> None:
        for dependent in dependents[name]:
            await stopped[dependent].wait()
        await asyncio.gather(*map(_stop, by_service[name]))
        stopped[name].set()

    await asyncio.gather(*map(stop_service, by_service))


async def _stop(manager: TaskManager) -> None:
    try:
        async with time_limit(domains.stop_seconds(manager.task) + _STOP_MARGIN_SECONDS):
            await manager.stop_for_shutdown()
    except TimeoutError:
        details = fields(task=tasks.name(manager.task), reason=manager.status.err or "timeout")
        log.warning("task did not stop: continuing the shutdown", extra=details)

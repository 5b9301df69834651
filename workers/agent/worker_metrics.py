"""Serve --listen-metrics on a worker node. On a manager, the manager process serves it."""

import asyncio
from collections.abc import Callable
from contextlib import AsyncExitStack
from typing import Final

from swarmd.clock import Clock
from swarmd.errors import CannotBootError
from swarmd.logs import fields, get_logger
from swarmd.security.identity import MANAGER
from workers.agent.tasks.task_set import TaskSet

log = get_logger(__name__)

_POLL_SECONDS: Final = 1.0
_QUIET_ATTEMPTS: Final = 10  # after a demotion, the manager holds the address until it exits


async def serve_metrics(
    address: str, tasks: TaskSet, role: Callable[[], str], clock: Clock
) -> None:
    """Serve the task metrics whenever this node is a worker. A busy address is retried."""
    failures = 0
    while address:
        if role() != MANAGER:
            try:
                await _serve_until_promoted(address, tasks, role, clock)
                failures = 0
            except CannotBootError as error:
                failures += 1
                if failures == _QUIET_ATTEMPTS:
                    log.warning("cannot serve metrics; retrying", extra=fields(reason=error))
        await clock.sleep(_POLL_SECONDS)


async def _serve_until_promoted(
    address: str, tasks: TaskSet, role: Callable[[], str], clock: Clock
) -> None:
    from workers import metrics, wsgi  # noqa: PLC0415 - most nodes serve no metrics

    app = metrics.create_app(metrics.TaskCollector(tasks.task_statuses, asyncio.get_running_loop()))
    async with AsyncExitStack() as stack:
        await wsgi.serve(stack, "--listen-metrics", address, app)
        while role() != MANAGER:
            await clock.sleep(_POLL_SECONDS)

"""Serve --listen-metrics on a worker node. On a manager, the manager process serves it."""

import asyncio
from collections.abc import Callable
from contextlib import AsyncExitStack
from typing import Final

from swarmd.common.clock import Clock
from swarmd.errors import CannotBootError
from swarmd.security.identity import MANAGER
from workers.agent.tasks.task_set import TaskSet
from workers.common.reconcile import Failures

_POLL_SECONDS: Final = 1.0


async def serve_metrics(
    address: str, tasks: TaskSet, role: Callable[[], str], clock: Clock
) -> None:
    """Serve the task metrics whenever this node is a worker. A busy address is retried."""
    with Failures("serve metrics", clock, quiet=True) as failures:
        while address:
            failures.clear_unless_repeated()
            if role() != MANAGER:
                try:
                    await _serve_until_promoted(address, tasks, role, clock)
                except CannotBootError as error:
                    failures.add(error)
            await clock.sleep(_POLL_SECONDS)


async def _serve_until_promoted(
    address: str, tasks: TaskSet, role: Callable[[], str], clock: Clock
) -> None:
    from workers.common import metrics, wsgi  # noqa: PLC0415 - most nodes serve no metrics

    app = metrics.create_app(metrics.TaskCollector(tasks.task_statuses, asyncio.get_running_loop()))
    async with AsyncExitStack() as stack:
        await wsgi.serve(stack, "--listen-metrics", address, app)
        while role() != MANAGER:
            await clock.sleep(_POLL_SECONDS)

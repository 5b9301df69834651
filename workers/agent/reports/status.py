"""Send the parent the agent's data for `swarmd status`."""

import asyncio
import json
import math
import time
from collections.abc import AsyncIterator
from typing import Final

from swarmd.common.clock import Clock
from swarmd.common.concurrency import wait_event
from swarmd.ipc.messages import Status
from swarmd.ipc.parent_link import ParentLink
from workers.agent.agent import Agent
from workers.agent.common.problems import Problems
from workers.agent.executors.choose import Engines
from workers.agent.networks.ingress.mesh import RoutingMesh
from workers.agent.networks.overlay.driver import OverlayDriver
from workers.agent.reports.status_rows import Rows
from workers.agent.tasks.task_set import TaskSet

_INTERVAL_SECONDS: Final = 1.0
_SECONDS_PER_TASK: Final = 0.002  # keeps the reports of a large service from occupying the agent
_SECONDS_PER_START: Final = 0.01
_MAX_DELAY_SECONDS: Final = 3.0
_MAX_LISTED_TASKS: Final = 10


class StatusReporter:
    """A reporter of the agent's state, which is idle while nothing changes."""

    def __init__(
        self,
        link: ParentLink,
        agent: Agent,
        tasks: TaskSet,
        engines: Engines,
        *,
        networks: OverlayDriver,
        mesh: RoutingMesh,
        problems: Problems,
    ) -> None:
        self._link = link
        self._agent = agent
        self._tasks = tasks
        self._engines = engines
        self._networks = networks
        self._mesh = mesh
        self._problems = problems
        self._reported: dict[str, str] = {}
        self._rows = Rows(tasks)
        self._changed = asyncio.Event()

    async def run(self, clock: Clock) -> None:
        """Report changes until cancelled, at most once a second."""
        async with asyncio.TaskGroup() as group:
            for source in (
                self._tasks.changes(),
                self._mesh.changes(),
                aiter(self._problems.changes),
            ):
                group.create_task(self._follow(source))
            while True:
                await self._wait_for_burst(clock)
                self._changed.clear()
                self.report()
                pause = min(self._rows.evaluated * _SECONDS_PER_TASK, _MAX_DELAY_SECONDS)
                await clock.sleep(max(_INTERVAL_SECONDS, pause))
                if self._is_settled():
                    seconds = max(0.0, self._rows.expires_at - time.time())
                    await wait_event(self._changed, clock, seconds if seconds < math.inf else None)

    def report(self) -> None:
        """Send the status if it has changed."""
        agent, networks, mesh = self._agent, self._networks, self._mesh
        self._rows.update(time.time())
        status = {
            **self._rows.describe(),
            "engines": ", ".join(self._engines.names),
            "networks": networks.unavailable_reason or "carried",
            "ports": mesh.unavailable_reason or mesh.port_conflicts or networks.ingress_error,
            "exposed": networks.warning,
            "manager": agent.manager,
            "refused": agent.rejection,
            "problems": json.dumps(
                [
                    {"kind": kind, "message": message, "warning": kind.is_warning}
                    for kind, message in self._problems.details
                ]
            ),
            **_outage_status(agent, self._tasks),
        }
        if status != self._reported:
            self._link.report(Status(status))
            self._reported = status

    async def _wait_for_burst(self, clock: Clock) -> None:
        """Let many tasks start first. The report would describe each, and be outdated at once."""
        starting = self._tasks.starting_count
        await clock.sleep(min(starting * _SECONDS_PER_START, _MAX_DELAY_SECONDS))

    def _is_settled(self) -> bool:
        """Return False during an outage or a pending restart, which change without events."""
        return bool(self._reported["manager"]) and not self._rows.awaits_restart

    async def _follow(self, changes: AsyncIterator[None]) -> None:
        async for _ in changes:
            self._changed.set()


def _outage_status(agent: Agent, tasks: TaskSet) -> dict[str, str]:
    error = ""
    if not (agent.manager or agent.rejection) and (agent.last_error or tasks.contact.is_outage()):
        reason = agent.last_error or "no response"
        error = f"no manager is reachable ({reason}); this node restarts its tasks itself"
    waiting = tasks.restarts.waiting()
    if len(waiting) > _MAX_LISTED_TASKS:
        waiting[_MAX_LISTED_TASKS:] = [f"and {len(waiting) - _MAX_LISTED_TASKS} more"]
    return {"manager_error": error, "waiting_tasks": "; ".join(waiting)}

"""The steps of a roll on one node."""

import asyncio
import os
import time
from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from functools import partial
from typing import Final

from swarmd import api
from swarmd.api import nodes
from swarmd.ctl.client.connection import Control
from swarmd.ctl.client.resolve import display_name, list_all
from swarmd.ctl.rollout.moves import follow_changes
from swarmd.ctl.servers import packages
from swarmd.ctl.servers.logins import Logins, NodeHost, address_of
from swarmd.ctl.servers.roll import checks, draining, health, hosts
from swarmd.ctl.servers.roll.job import Job
from swarmd.ctl.servers.roll.position import Lock
from swarmd.ctl.servers.waiting import listed, report, retry, wait_until_clear
from swarmd.errors import FailedPreconditionError, SwarmError
from swarmd.rpc.rolls import Step
from swarmd.rules.display.words import counted

_STAYS: Final = (
    "A replica that is pinned, or that every other node has rejected, stays in place\n"
    "in the next run, and is down during the reboot."
)
STABLE_SECONDS: Final = 5.0
BALANCER_SECONDS: Final = 10.0  # for a load balancer to notice that /swarmd-health fails


@dataclass(frozen=True, slots=True)
class Turn:
    """One node's turn, which continues from the stored step."""

    control: Control
    job: Job
    lock: Lock
    logins: Logins
    node: api.Node

    async def run(self) -> None:
        position = self.lock.position
        await self._wait_for_other_nodes()
        server = await self.logins.find(self.node)
        has_rebooted = position.step == Step.RESTART and server.boot_id != position.boot_id
        if position.step != Step.RECOVER and not has_rebooted:
            await self._change(server)
        await self._advance(Step.RECOVER)
        report("waiting for the node and the services")
        await self._wait_for_cluster(stable_seconds=STABLE_SECONDS)
        await self._request(draining.restore)
        await self._run_hook("--after", self.job.after)

    async def _change(self, server: NodeHost) -> None:
        job, position = self.job, self.lock.position
        await self._run_hook("--before", job.before)
        if job.reboot:
            report("draining")
            withdrawn_at = time.monotonic() + BALANCER_SECONDS
            await self._drain()
            await self._wait_for_cluster(stable_seconds=withdrawn_at - time.monotonic())
        await self._advance(position.step)
        if position.step == Step.UPDATE:
            await self._update(server)
            server = await self.logins.find(self.node)
        if not (job.reboot or job.package or server.is_outdated):
            return
        # The command may have changed the version, and tasks or faults may have arrived meanwhile.
        await self._check_restart(server)
        if job.reboot:
            await self._drain()
        await self._wait_for_other_nodes()
        position.boot_id = server.boot_id
        await self._advance(Step.RESTART)
        if job.reboot:
            report("rebooting")
            await hosts.reboot(server, job.timeout_seconds)
        else:
            report("restarting swarmd")
            await hosts.run(server.shell, "the restart", "swarmd restart", f"{position.id}.restart")

    async def _drain(self) -> None:
        position, seconds = self.lock.position, self.job.timeout_seconds
        await self._request(draining.pause)
        request = partial(draining.request_moves, self.control, self.node.id, position.running)
        if changes := await retry(request, seconds):
            report(f"moving {counted(len(changes), 'replica')}")
            position.moved = sorted({*position.moved, *(item.service_id for item in changes)})
            await self._advance(position.step)
            try:
                await follow_changes(self.control, changes, seconds, quiet=True)
            except SwarmError as error:
                raise SwarmError(f"{error}\n{_STAYS}") from error
        unfinished = partial(draining.unfinished_tasks, self.control, self.node.id)
        await wait_until_clear(unfinished, seconds)
        await self._request(draining.unpause)

    async def _update(self, server: NodeHost) -> None:
        if package := self.job.package:
            report(f"installing swarmd {package.version}")
            script = await packages.stage(server.shell, package)
            await server.shell.check("install the package", script)
        if self.job.command:
            report("running the command")
            key = f"{self.lock.position.id}.command"
            await hosts.run(server.shell, "the command", self.job.command, key)

    async def _check_restart(self, server: NodeHost) -> None:
        async def find_obstacles() -> list[str]:
            found = await checks.find_obstacles(self.control, self.job, [(self.node, server)])
            loss = checks.describe_quorum_loss(await list_all(self.control, "node"))
            if loss and nodes.is_manager(self.node) and not self.job.may_lose_quorum:
                found.append(f"{loss} Use --yes to accept that.")
            return found

        if obstacles := await retry(find_obstacles, self.job.timeout_seconds):
            problem = f"swarmd {server.installed} is installed, but was not started"
            raise FailedPreconditionError(listed(problem, obstacles))

    async def _wait_for_other_nodes(self) -> None:
        async def find_problems() -> list[str]:
            members = await list_all(self.control, "node")
            return list(health.unready_nodes(node for node in members if node.id != self.node.id))

        await wait_until_clear(find_problems, self.job.timeout_seconds)

    async def _wait_for_cluster(self, stable_seconds: float) -> None:
        position = self.lock.position

        async def find_problems() -> list[str]:
            members = await list_all(self.control, "node")
            faults = await health.read_faults(self.control, members)
            states = await health.read_services(self.control)
            return [
                *health.unready_nodes(members),
                *(text for node_id, text in faults.items() if node_id not in position.degraded),
                *health.worsened_services(states, position.running),
            ]

        await wait_until_clear(find_problems, self.job.timeout_seconds, stable_seconds)

    async def _advance(self, step: str) -> None:
        """Store the next step. This also confirms that the lock is still held."""
        self.lock.position.step = step
        await retry(self.lock.save, self.job.timeout_seconds)

    async def _request(self, change: Callable[[Control, str], Awaitable[None]]) -> None:
        await retry(partial(change, self.control, self.node.id), self.job.timeout_seconds)

    async def _run_hook(self, flag: str, command: str) -> None:
        if not command:
            return
        report(f"running the {flag} command")
        variables = {"NODE_NAME": display_name(self.node), "NODE_ADDRESS": address_of(self.node)}
        process = await asyncio.create_subprocess_shell(command, env=os.environ | variables)
        if status := await process.wait():
            raise SwarmError(f"the {flag} command failed with exit status {status}")

"""Install the isolation rules, and enable forwarding only once they are in place."""

import asyncio
import contextlib
from collections.abc import Callable, Iterable
from dataclasses import replace
from pathlib import Path
from typing import Final

from swarmd import api
from swarmd.clock import Clock
from swarmd.logs import fields, get_logger
from swarmd.system.commands import CommandError, run_async
from workers.agent.networks.ingress import rollback
from workers.agent.networks.ingress.rules import ManagedTable
from workers.agent.networks.isolation import processes, ruleset
from workers.agent.networks.isolation.forwarding import Forwarding
from workers.agent.networks.isolation.ruleset import Policy

log = get_logger(__name__)
_RESTORE_INTERVAL: Final = 0.5
_NO_PROCESS_RULES: Final = (
    "host processes are not isolated: this requires cgroup v2, Linux 5.15 and nftables 0.9.9"
)
_NO_BRIDGE_RULES: Final = "containers are not isolated on the ingress network"


class PacketFilter:
    """This node's isolation rules. They stay installed when the agent exits."""

    def __init__(self, directory: Path) -> None:
        """Create a filter that records its changes to the host in `directory`."""
        self._directory = directory
        self._forwarding = Forwarding(directory)
        self._finder = processes.ProcessFinder()
        self._table: ManagedTable | None = None
        self._has_table = asyncio.Event()
        self._installed: Policy | None = None
        self._bridge_script = ""
        self._warnings: set[str] = set()
        self._lock = asyncio.Lock()

    async def apply(self, policy: Policy, tasks: Iterable[api.Task]) -> None:
        """Bring the rules up to date. Raises CommandError or OSError."""
        async with self._lock:
            if policy.networks:
                await self._install(policy, list(filter(processes.is_isolated, tasks)))
            elif self._installed != Policy():
                await remove(self._directory)
                self._installed, self._bridge_script = Policy(), ""

    async def watch(self, on_modified: Callable[[], None], clock: Clock) -> None:
        """Call `on_modified` whenever another program changes the rules, until cancelled."""
        await self._has_table.wait()
        assert self._table is not None
        table = self._table
        try:
            while True:
                await table.wait_modified()
                async with self._lock:
                    table.modified_by = ""
                    if self._installed != Policy():
                        self._installed, self._bridge_script = None, ""
                        on_modified()
                await clock.sleep(_RESTORE_INTERVAL)
        finally:
            table.close()
            if rollback.is_pending():  # outdated rules would block new nodes and networks
                await _delete_tables()

    async def _install(self, policy: Policy, tasks: list[api.Task]) -> None:
        if tasks and processes.cgroup_mount() is None:
            self._warn_once(_NO_PROCESS_RULES, "cgroup v2 is not mounted")
        policy = await asyncio.to_thread(self._observe, policy, tasks)
        while policy != self._installed:
            try:
                await self._run(ruleset.render(policy))
            except CommandError as error:
                failed, policy = policy, await asyncio.to_thread(self._observe, policy, tasks)
                if policy != failed:
                    continue  # a task has just exited, so nft could not find its cgroup
                await self._run(ruleset.render(replace(policy, processes=())))
                self._warn_once(_NO_PROCESS_RULES, error)
            self._installed = policy
        await asyncio.to_thread(self._forwarding.enable, policy.restricted_interfaces)
        if (script := ruleset.render_bridge(policy)) != self._bridge_script:
            self._bridge_script = script
            try:
                await self._run(script)
            except CommandError as error:  # bridge filtering is an optional kernel feature
                self._warn_once(_NO_BRIDGE_RULES, error)

    def _observe(self, policy: Policy, tasks: list[api.Task]) -> Policy:
        return replace(
            policy,
            restricted_interfaces=self._forwarding.interfaces(),
            processes=self._finder.find(tasks),
        )

    async def _run(self, script: str) -> None:
        if self._table is None:
            self._table = ManagedTable(ruleset.NAME)
            self._has_table.set()
        await self._table.replace(script)

    def _warn_once(self, message: str, reason: object) -> None:
        if message not in self._warnings:
            self._warnings.add(message)
            log.warning(message, extra=fields(reason=reason))


async def remove(directory: Path) -> None:
    """Restore the forwarding settings, and then remove the rules. Raises OSError."""
    await asyncio.to_thread(Forwarding(directory).restore)
    await _delete_tables()


async def _delete_tables() -> None:
    for family in ruleset.FAMILIES:
        with contextlib.suppress(CommandError):  # without nft or the family, there is no table
            await run_async("nft", "-f", "-", stdin=ruleset.render_delete(family))

"""Install the isolation rules, and enable forwarding only once they are in place."""

import asyncio
from collections.abc import Callable, Iterable
from dataclasses import replace
from pathlib import Path

from swarmd import api
from swarmd.common.clock import Clock
from swarmd.common.logs import fields, get_logger
from swarmd.system.commands import CommandError, run_async
from workers.agent.executors.supervisor.isolation import is_isolated
from workers.agent.networks.isolation import private_tasks, ruleset
from workers.agent.networks.isolation.forwarding import Forwarding
from workers.agent.networks.isolation.process_table import ProcessTable
from workers.agent.networks.isolation.ruleset import Policy
from workers.common.nftables.rules import ManagedTable, delete_table

log = get_logger(__name__)


class PacketFilter:
    """This node's isolation rules. They stay installed when the agent exits."""

    def __init__(self, directory: Path) -> None:
        """Create a filter that records its changes to the host in `directory`."""
        self.warning = ""
        """Names the isolation that this host does not support."""
        self._forwarding = Forwarding(directory)
        self._table = ProcessTable(ruleset.NAME)
        self._bridge_table = ManagedTable(ruleset.NAME, "bridge")
        self._can_filter_bridges = True

    async def apply(self, policy: Policy, tasks: Iterable[api.Task]) -> None:
        """Bring the rules up to date, one call at a time. Raises CommandError or OSError."""
        isolated = list(filter(is_isolated, tasks))
        if policy.networks:
            interfaces = await asyncio.to_thread(self._forwarding.interfaces)
            policy = replace(policy, restricted_interfaces=interfaces)
            await self._table.apply_for(
                isolated, lambda found: ruleset.build_table(replace(policy, processes=found))
            )
            await asyncio.to_thread(self._forwarding.enable, interfaces)
            if bridges := _loopback_bridges(policy):
                await asyncio.to_thread(private_tasks.route_to_loopback, bridges)
        else:
            await asyncio.to_thread(self._forwarding.restore)
            await self._table.apply_for((), lambda _: None)
        await self._apply_bridge(policy)
        self._update_warning(has_processes=bool(isolated))

    def isolates(self, task: api.Task) -> bool:
        """Return whether rules keep other machines from the unpublished ports of a host process."""
        return task.id in self._table.task_ids

    async def watch(self, on_modified: Callable[[], None], clock: Clock) -> None:
        """Call `on_modified` whenever another program changes the rules, until cancelled."""
        async with asyncio.TaskGroup() as group:
            group.create_task(self._table.watch(on_modified, clock))
            group.create_task(self._bridge_table.watch(on_modified, clock))

    async def _apply_bridge(self, policy: Policy) -> None:
        if not self._can_filter_bridges:
            return
        try:
            await self._bridge_table.apply(ruleset.build_bridge_table(policy))
        except CommandError:
            # Bridge filtering is an optional kernel feature. Any other failure is an error.
            if await _has_family("bridge") or not await _has_family("inet"):
                raise
            self._can_filter_bridges = False

    def _update_warning(self, *, has_processes: bool) -> None:
        warnings = []
        if has_processes and self._table.unsupported:
            warnings.append(f"host processes are not isolated: {self._table.unsupported}")
        if not self._can_filter_bridges:
            reason = "the kernel cannot filter bridges"
            warnings.append(f"containers are not isolated on the ingress network: {reason}")
        previous, self.warning = self.warning, "; ".join(warnings)
        if warnings and self.warning != previous:
            log.warning("network isolation is incomplete", extra=fields(reason=self.warning))


async def remove(directory: Path) -> None:
    """Restore the forwarding settings, and then remove the rules. Raises OSError."""
    await asyncio.to_thread(Forwarding(directory).restore)
    for family in ("inet", "bridge"):
        await delete_table(ruleset.NAME, family)


async def _has_family(family: str) -> bool:
    chain = "chain sw-probe { type filter hook prerouting priority 0; }"
    try:
        await run_async("nft", "--check", f"table {family} swarmd-probe {{ {chain}; }}")
    except CommandError:
        return False
    return True


def _loopback_bridges(policy: Policy) -> set[str]:
    """Return the bridges on which translated packets for 127.0.0.1 arrive.

    A container responds to a local client of the routing mesh through its default route, which can
    be on any of its networks.
    """
    if any(network.is_ingress for network in policy.networks):
        return {network.bridge for network in policy.networks}
    return set(policy.private.bridges if policy.private else ())

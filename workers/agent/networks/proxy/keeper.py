"""Keep nginx running with the assigned sites, and cache them for a boot without a manager."""

import asyncio
from collections.abc import Callable
from typing import Final

from swarmd.api.protos.proxy_pb2 import SiteReport, SiteTable
from swarmd.common.clock import Clock
from swarmd.common.concurrency import Watched, background
from swarmd.errors import SwarmError
from swarmd.rules.networking import proxy_settings
from swarmd.rules.scheduling.node_problems import ProblemKind
from swarmd.state import cache_files
from swarmd.state.mirror_writer import MirroredFile
from swarmd.state.state_dir import StateDir
from workers.agent.networks.proxy import config, containment, includes
from workers.agent.networks.proxy.health import Connectivity, Health
from workers.agent.networks.proxy.nginx import Nginx, RefusedError
from workers.common.reconcile import ReconcileLoop

_POLL_SECONDS: Final = 2.0  # If the master process dies, its workers serve in the meantime.
_PAUSE_SECONDS: Final = 0.1


class Keeper:
    """The loop that reconciles nginx with the latest table, or else with the cached one."""

    def __init__(
        self,
        state_dir: StateDir,
        assigned: Watched[SiteTable | None],
        report: Callable[[SiteReport | None], None],
        connectivity: Connectivity,
        clock: Clock,
    ) -> None:
        self._assigned = assigned
        self._report = report
        self._nginx = Nginx(state_dir, clock)
        # A restart of the agent keeps the last result. After a boot, the check fails at first.
        self._health = Health(connectivity, clock, was_cut_off=not self._nginx.is_healthy())
        self._cache = MirroredFile(state_dir.proxy_sites)
        self._faults = includes.Faults(config.USER)
        self._loaded = SiteTable()
        """The last table that nginx accepted."""
        self._handled: SiteTable | None = None
        self._errors: dict[str, str] = {}
        self._is_shut_down = False
        self._loop = ReconcileLoop(
            "run the HTTPS proxy",
            self._reconcile,
            clock,
            kind=ProblemKind.AGENT,
            pause_seconds=_PAUSE_SECONDS,
        )

    async def run(self) -> None:
        """Reconcile until cancelled."""
        cache = self._cache
        cached = await asyncio.to_thread(cache_files.load, SiteTable, cache.path, cache.load)
        self._loaded = cached or SiteTable()
        async with background(self._loop.run()), background(self._check_health()):
            async for _ in self._assigned:
                self._loop.wake()

    async def shut_down(self) -> None:
        self._is_shut_down = True
        await self._loop.sync()

    @property
    def _table(self) -> SiteTable:
        return self._loaded if self._assigned.value is None else self._assigned.value

    async def _check_health(self) -> None:
        """Check after each pass, which needs no timer and does not delay nginx's maintenance."""
        async for _ in self._loop.passes():
            await self._health.check(self._table)

    def _publish_health(self) -> None:
        self._nginx.set_flag(config.CUT_OFF_FILE, is_set=self._health.is_cut_off(self._table))

    async def _reconcile(self, is_resync: bool) -> float | None:
        assigned, table = self._assigned.value, self._table
        if self._is_shut_down or (assigned is not None and not table.format):
            await self._nginx.stop()
            self._handled = None
            self._report(None)
            if not self._is_shut_down:
                await self._save(table)
            return None
        self._publish_health()
        if not table.format:  # The cache is damaged, so nginx keeps its sites.
            return _POLL_SECONDS
        try:
            is_running = await self._nginx.maintain(is_resync=is_resync)
            if await asyncio.to_thread(self._nginx.check_files):
                self._handled = None
            if table != self._handled or not is_running or (is_resync and self._errors):
                self._handled = None
                await self._load(table)
                self._handled = table
        except (SwarmError, OSError) as error:
            self._report(SiteReport(version=table.version, error=str(error)))
            raise
        sites = await asyncio.to_thread(self._faults.check) | self._errors
        self._report(SiteReport(version=table.version, sites=sites))
        return _POLL_SECONDS

    async def _load(self, table: SiteTable) -> None:
        if table.format != proxy_settings.FORMAT:
            raise SwarmError(f"the sites have the unknown format {table.format}: upgrade swarmd")
        await self._nginx.prepare()
        self._publish_health()  # nginx's directory may be new.
        valid, self._errors = await containment.select(table, self._loaded, self._nginx.test)
        _keep_surplus_replicas(valid, self._loaded)
        try:
            await self._nginx.load(valid)
        except RefusedError as error:
            # `nginx -t` misses some errors, such as a port that an include file listens on.
            changed = containment.revert_includes(valid, self._loaded)
            if not changed:
                raise
            await self._nginx.load(valid)
            self._errors |= dict.fromkeys(changed, str(error))
        await asyncio.to_thread(self._faults.read, valid)
        await self._save(valid)

    async def _save(self, table: SiteTable) -> None:
        if table != self._loaded:
            self._loaded = table
            await asyncio.to_thread(self._cache.write, cache_files.encode(table))


def _keep_surplus_replicas(table: SiteTable, loaded: SiteTable) -> None:
    """Avoid a reload for scaling down alone, because it closes the clients' idle connections."""
    if table.sites == loaded.sites:
        for port in table.upstreams.keys() & loaded.upstreams.keys():
            upstream = table.upstreams[port]
            upstream.replicas = max(upstream.replicas, loaded.upstreams[port].replicas)

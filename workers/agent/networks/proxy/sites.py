"""Receive this node's sites from the leader, and load the proxy only if there are any."""

import asyncio
import os
from collections.abc import Callable
from random import Random
from typing import Any, Final

from grpc import aio

from swarmd.api.protos.proxy_pb2 import FollowSitesRequest, SiteReport, SiteTable
from swarmd.api.protos.proxy_pb2_grpc import ProxyStub
from swarmd.common.backoff import Backoff
from swarmd.common.clock import Clock
from swarmd.common.concurrency import Watched, first_of
from swarmd.errors import SwarmError, UnimplementedError
from swarmd.features.nginx_program import find_listening_master
from swarmd.rpc.errors import from_rpc_error
from swarmd.state.state_dir import StateDir
from workers.agent.networks.proxy.health import Connectivity
from workers.common.reconcile import Failures

_CALL_SECONDS: Final = 30.0
_FIRST_RETRY_SECONDS: Final = 0.1
_MAX_RETRY_SECONDS: Final = 10.0


class Sites:
    """The sites that the leader has assigned, and the report of what nginx serves."""

    def __init__(
        self,
        state_dir: StateDir,
        on_listening: Callable[[bool], None],
        connectivity: Connectivity,
        clock: Clock,
        rng: Random,
    ) -> None:
        """`on_listening` receives whether this node's own nginx has ports 80 and 443."""
        self._on_listening = on_listening
        self._connectivity = connectivity
        self._state_dir = state_dir
        self._directory = state_dir.volatile.nginx
        self._clock = clock
        self._rng = rng
        self._assigned: Watched[SiteTable | None] = Watched(None)
        self._report: Watched[SiteReport | None] = Watched(None)
        self._proxy: Any = None
        self._is_shut_down = False
        self._check_listening()  # A restart of the agent must not close the ports to tasks.

    async def run(self) -> None:
        """Run the proxy until cancelled, starting with the cached sites. nginx keeps running."""
        paths = self._state_dir.proxy_sites, self._directory
        if not any(map(os.path.exists, paths)):
            await self._assigned.wait_until(lambda: (self._assigned.value or SiteTable()).format)
        from workers.agent.networks.proxy.keeper import Keeper  # noqa: PLC0415 - rarely needed

        if not self._is_shut_down:
            self._proxy = Keeper(
                self._state_dir, self._assigned, self._on_report, self._connectivity, self._clock
            )
            await self._proxy.run()

    async def shut_down(self) -> None:
        """Stop nginx until the next agent starts, so that clients connect to other nodes."""
        self._is_shut_down = True
        self._check_listening()
        if self._proxy is not None:
            await self._proxy.shut_down()

    async def follow(self, channel: aio.Channel) -> None:
        """Exchange sites and reports during a session. Return if the manager has no proxy."""
        stub: Any = ProxyStub(channel)
        backoff = Backoff(_FIRST_RETRY_SECONDS, _MAX_RETRY_SECONDS, self._rng)
        with Failures("receive the sites of the proxy", self._clock, quiet=True) as failures:
            while True:
                has_table, reason = asyncio.Event(), SwarmError("the manager ended the stream")
                failures.clear_unless_repeated()
                try:
                    await first_of(self._receive(stub, has_table), self._send(stub, has_table))
                except aio.AioRpcError as error:
                    reason = from_rpc_error(error)
                if isinstance(reason, UnimplementedError):
                    return
                if has_table.is_set():
                    backoff.reset()
                failures.add(reason)
                await self._clock.sleep(backoff.next())

    def _on_report(self, report: SiteReport | None) -> None:
        self._report.set(report)
        self._check_listening()

    def _check_listening(self) -> None:
        """Report a planned stop in advance, because another server may take the ports at once."""
        table = self._assigned.value
        is_stopping = self._is_shut_down or (table is not None and not table.format)
        self._on_listening(not is_stopping and find_listening_master(self._directory) is not None)

    async def _receive(self, stub: Any, has_table: asyncio.Event) -> None:
        sites, stream = {}, stub.FollowSites(FollowSitesRequest())
        try:
            async for message in stream:
                sites.update(message.table.sites)
                for name in message.removed:
                    sites.pop(name, None)
                if not message.more:
                    table = SiteTable(sites=sites)
                    table.MergeFrom(message.table)
                    self._assigned.set(table)
                    self._check_listening()
                    has_table.set()
        finally:
            stream.cancel()

    async def _send(self, stub: Any, has_table: asyncio.Event) -> None:
        await has_table.wait()  # Until then, a new leader does not know its nodes.
        async for _ in self._report:
            if self._report.value is not None:
                await stub.ReportSites(self._report.value, timeout=_CALL_SECONDS)

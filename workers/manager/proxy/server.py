"""The Proxy gRPC service, and the leader component behind it."""

import copy
from collections.abc import AsyncIterator, Iterator
from random import Random
from typing import Any, Final

from swarmd import api
from swarmd.api import nodes
from swarmd.api.networking import proxy_settings
from swarmd.api.protos.proxy_pb2 import (
    FollowSitesRequest,
    GetProxyRequest,
    GetProxyResponse,
    ListDomainsRequest,
    ListDomainsResponse,
    ProxySettings,
    ReportSitesResponse,
    SiteChanges,
    SiteReport,
    SiteTable,
)
from swarmd.api.protos.proxy_pb2_grpc import ProxyServicer
from swarmd.api.settings import kinds, options
from swarmd.clock import Clock
from swarmd.concurrency import Changes, Watched, background
from swarmd.errors import FailedPreconditionError, OutOfSequenceError
from swarmd.rpc.authorize import get_caller
from swarmd.store import ReadTx, Select, Store, Updated, Watcher, WriteTx
from workers.manager.guard import Guard
from workers.manager.proxy import records, status

_PAUSE_SECONDS: Final = 0.05
_MAX_MESSAGE_BYTES: Final = 1 << 20
_Plan = tuple[SiteTable, dict[str, bool]]
"""The sites, and whether each node that serves them is drained, by ID."""


class ProxyApi(ProxyServicer):
    """The handlers. While the proxy is disabled, `run` only watches its settings."""

    def __init__(self, store: Store, clock: Clock, rng: Random) -> None:
        self._store = store
        self._clock = clock
        self._rng = rng
        self._guard = Guard("Proxy", store)
        self._plan: Watched[_Plan | None] = Watched(None)
        self._reports: dict[str, SiteReport] = {}
        self._changes = Changes()

    async def GetProxy(self, request: GetProxyRequest, context: Any) -> GetProxyResponse:
        tx = self._store.view()
        return GetProxyResponse(
            settings=records.settings(tx), nodes=status.of_nodes(tx, self._reports)
        )

    async def UpdateProxy(self, request: ProxySettings, context: Any) -> ProxySettings:
        from workers.manager.proxy import issuer  # noqa: PLC0415 - loads the ACME library

        proxy_settings.validate(request)

        def update(tx: WriteTx) -> ProxySettings:
            tx.check_readable(proxy_settings.ID)
            old, settings = records.settings(tx), ProxySettings()
            if request.meta.version != old.meta.version:
                raise OutOfSequenceError
            if request.enabled:
                _check_ports(tx)
            settings.CopyFrom(request)
            settings.meta.CopyFrom(old.meta)
            settings.id, settings.format = proxy_settings.ID, proxy_settings.FORMAT
            issuer.prepare(tx, settings, self._clock.now(), self._rng)
            return (tx.proxies.update if old.id else tx.proxies.create)(settings)

        return await self._store.update(update)

    async def ListDomains(self, request: ListDomainsRequest, context: Any) -> ListDomainsResponse:
        return status.of_domains(self._store.view(), self._reports, self._clock.now())

    async def ReportSites(self, request: SiteReport, context: Any) -> ReportSitesResponse:
        if self._store.view().nodes.get(node_id := get_caller(context).node_id) is not None:
            self._reports[node_id] = request
            self._changes.notify()
        return ReportSitesResponse()

    async def FollowSites(
        self, request: FollowSitesRequest, context: Any
    ) -> AsyncIterator[SiteChanges]:
        node_id, sent = get_caller(context).node_id, None
        async for _ in self._plan:
            if self._plan.value is not None:
                table = self._plan.value[0] if node_id in self._selected() else SiteTable()
                if self._selected().get(node_id):
                    table = copy.copy(table)
                    table.drained = True
                if table != sent:
                    for message in _differences(sent or SiteTable(), table):
                        yield message
                    sent = table

    async def run(self) -> None:
        """Compute the sites and keep their certificates valid, until cancelled."""
        try:
            await self._store.follow(self._follow_settings, Select(ProxySettings))
        finally:
            self._plan.set(None)

    async def _follow_settings(self, watcher: Watcher) -> None:
        while True:
            while not self._is_enabled():
                self._plan.set((SiteTable(), {}))
                await watcher.next()
            from workers.manager.proxy.issuer import Issuer  # noqa: PLC0415 - as above

            issuer = Issuer(self._store, self._clock, self._rng, self._changes, self._serving)
            async with (
                background(self._guard.follow(self._follow_sites, *_SELECTS)),
                background(issuer.run()),
            ):
                while self._is_enabled():
                    await watcher.next()

    async def _follow_sites(self, watcher: Watcher) -> None:
        while True:
            tx = self._store.view()
            with self._guard:
                selected = {node.id: nodes.is_drained(node) for node in status.selected_nodes(tx)}
                self._plan.set((records.site_table(tx), selected))
            self._reports = {
                key: report for key, report in self._reports.items() if tx.nodes.get(key)
            }
            self._changes.notify()
            await self._clock.sleep(_PAUSE_SECONDS)
            await watcher.next()

    def _is_enabled(self) -> bool:
        return records.settings(self._store.view()).enabled

    def _selected(self) -> dict[str, bool]:
        return {} if self._plan.value is None else self._plan.value[1]

    def _serving(self, name: str) -> list[bool]:
        """Return whether each selected node that may accept connections has loaded a name."""
        selected = filter(None, map(self._store.view().nodes.get, self._selected()))
        reports = (
            self._reports.get(node.id, SiteReport())
            for node in selected
            if not nodes.is_down(node) and kinds.reads(node, proxy_settings.ID)
        )
        return [name in report.sites for report in reports if not report.error]


def _check_ports(tx: ReadTx) -> None:
    """Refuse to take a port from the routing mesh, which yields to the host's programs."""
    for service in tx.services.find():
        if port := proxy_settings.conflicting_port(service.spec.endpoint):
            raise FailedPreconditionError(
                f"service {service.spec.annotations.name} publishes port {port}, which the proxy"
                " needs: remove the published port, and give the service domains instead"
            )


def _differences(old: SiteTable, new: SiteTable) -> Iterator[SiteChanges]:
    """Yield the changes between two tables, in messages that fit the agents' size limit."""
    header = SiteTable()
    header.CopyFrom(new)
    header.ClearField("sites")
    message, size = SiteChanges(table=header, removed=old.sites.keys() - new.sites.keys()), 0
    for name, site in new.sites.items():
        if old.sites.get(name) != site:
            if size > _MAX_MESSAGE_BYTES:
                message.more = True
                yield message
                message, size = SiteChanges(table=header), 0
            message.table.sites[name].CopyFrom(site)
            size += site.ByteSize()
    yield message


def _has_domains(event: Any) -> bool:
    versions = (event.object, event.old) if isinstance(event, Updated) else (event.object,)
    return any(options.of_service(service.spec).domains for service in versions)


_SELECTS: Final[tuple[Select[Any], ...]] = (
    Select(ProxySettings),
    Select(api.Node),
    Select(api.Secret),
    Select(api.Service, where=_has_domains),
)

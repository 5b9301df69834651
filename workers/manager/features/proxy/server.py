"""The Proxy gRPC service, and the leader component behind it."""

import copy
import math
from collections.abc import AsyncIterator, Callable, Iterator
from random import Random
from typing import Any, Final

from swarmd import api
from swarmd.api import nodes
from swarmd.api.protos.proxy_pb2 import (
    Domain,
    FollowSitesRequest,
    GetProxyRequest,
    GetProxyResponse,
    ListDomainsRequest,
    ListDomainsResponse,
    ProxySettings,
    RenewDomainRequest,
    RenewDomainResponse,
    ReportSitesResponse,
    SiteChanges,
    SiteReport,
    SiteTable,
)
from swarmd.api.protos.proxy_pb2_grpc import ProxyServicer
from swarmd.common.clock import Clock
from swarmd.common.concurrency import Changes, Watched, background
from swarmd.errors import FailedPreconditionError, OutOfSequenceError
from swarmd.rpc.authorize import get_caller
from swarmd.rules.networking import proxy_settings
from swarmd.rules.settings import options
from swarmd.store import ReadTx, Select, Store, Updated, Watcher, WriteTx
from workers.manager.common.guard import Guard
from workers.manager.features.proxy import records, schedule, status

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
        self._is_ordering: Callable[[str], bool] = lambda _: False

    async def GetProxy(self, request: GetProxyRequest, context: Any) -> GetProxyResponse:
        tx = self._store.view()
        return GetProxyResponse(
            settings=records.settings(tx), nodes=status.of_nodes(tx, self._reports)
        )

    async def UpdateProxy(self, request: ProxySettings, context: Any) -> ProxySettings:
        from workers.manager.features.proxy import issuer  # noqa: PLC0415 - loads the ACME library

        proxy_settings.validate(request)

        def update(tx: WriteTx) -> ProxySettings:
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
        response = status.of_domains(self._store.view(), self._reports, self._clock.now())
        for row in response.domains if self._is_enabled() else ():
            row.pending = self._is_pending(row.name, row.next_attempt_at)
        return response

    async def RenewDomain(self, request: RenewDomainRequest, context: Any) -> RenewDomainResponse:
        def expedite(tx: WriteTx) -> None:
            if reason := _why_no_renewal(tx, request.name, self._clock.now()):
                raise FailedPreconditionError(f"cannot renew {request.name[:253]}: {reason}")
            records.write_domain(tx, request.name, expedited=True)

        await self._store.update(expedite)
        self._changes.notify()
        return RenewDomainResponse()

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
            from workers.manager.features.proxy.issuer import Issuer  # noqa: PLC0415 - as above

            issuer = Issuer(self._store, self._clock, self._rng, self._changes, self._serving)
            self._is_ordering = issuer.is_ordering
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
                selected = {
                    node.id: nodes.is_in_maintenance(node) for node in status.selected_nodes(tx)
                }
                self._plan.set((_table_to_send(tx), selected))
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

    def _is_pending(self, name: str, next_attempt_at: float) -> bool:
        domain, serving = self._store.view().domains.get(name) or Domain(), self._serving(name)
        is_due = domain.expedited and next_attempt_at <= self._clock.now()
        is_new = bool(serving) and not (domain.not_after or domain.error)
        return is_due or is_new or self._is_ordering(name) or not all(serving)

    def _serving(self, name: str) -> list[bool]:
        """Return whether each selected node that may accept connections has loaded a name."""
        selected = filter(None, map(self._store.view().nodes.get, self._selected()))
        reports = (
            self._reports.get(node.id, SiteReport())
            for node in selected
            if not (nodes.is_down(node) or nodes.is_foreign(node))
        )
        version = records.site_version(self._store.view(), name)
        return [
            name in report.sites and report.version >= version
            for report in reports
            if not report.error
        ]


def _table_to_send(tx: ReadTx) -> SiteTable:
    """Return the sites, with a version whose report confirms that a node has their certificates."""
    table = records.site_table(tx)
    for name in table.sites:
        table.version = max(table.version, records.site_version(tx, name))
    return table


def _why_no_renewal(tx: ReadTx, name: str, now: float) -> str:
    settings, claim, domain = (
        records.settings(tx),
        records.claims(tx).get(name),
        tx.domains.get(name),
    )
    if not settings.enabled:
        return "the proxy is not enabled: run `swarmctl proxy enable`"
    # The caller's role was checked for the service in the record.
    if claim is None or domain is None or domain.service_id != claim.service.id:
        return "no service has this domain: see `swarmctl domain ls`"
    if claim.issuer.startswith(records.SECRET):
        secret = claim.issuer.removeprefix(records.SECRET)
        return f"it has your own certificate: pass a new one to `swarmctl secret update {secret}`"
    if (seconds := schedule.allowed_at(domain, claim.issuer, now) - now) > 0:
        hours, minutes = divmod(math.ceil(seconds / 60), 60)
        wait = f"{hours} h {minutes} min" if hours else f"{minutes} min"
        return f"the CA's rate limit is reached: try again in {wait}"
    return "" if claim.issuer == records.LOCAL else proxy_settings.why_no_acme(settings)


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

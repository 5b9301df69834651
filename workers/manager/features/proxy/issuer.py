"""The leader's loop that obtains and renews the certificate of each domain."""

import asyncio
import math
from collections.abc import Awaitable, Callable
from datetime import UTC, datetime
from functools import partial
from random import Random
from typing import Any, Final

from swarmd import api
from swarmd.api import times
from swarmd.api.protos.proxy_pb2 import Domain, ProxySettings
from swarmd.common.clock import Clock
from swarmd.common.concurrency import Changes, run_in_daemon_thread, wait_event
from swarmd.common.logs import fields, get_logger
from swarmd.errors import SwarmError
from swarmd.rules.networking import proxy_settings
from swarmd.security.certificates import BadCertificateError, key_pem, parse_chain
from swarmd.store import Store, WriteTx, get_cluster
from workers.manager.common.guard import Guard
from workers.manager.features.proxy import (
    acme_client,
    certificates,
    reachability,
    records,
    schedule,
    status,
)
from workers.manager.features.proxy.acme_client import (
    DeactivatedError,
    OrderError,
    UnreachableError,
)
from workers.manager.features.proxy.certificates import Bundle
from workers.manager.features.proxy.records import Claim
from workers.manager.reports.alerts.text import single_line

log = get_logger(__name__)
_MAX_ORDERS: Final = 4
_MAX_CHECKS: Final = 16
_CHECK_SECONDS: Final = 4.0
_MIN_CHECK_SECONDS: Final = 1.0  # limits the rate for all names together
_MAX_ERROR_CHARS: Final = 2000  # enough for the link that unpauses the longest name
_NODE_SECONDS: Final = 15.0  # for the nodes to load a new name, or to report to a new leader
_POLL_SECONDS: Final = 60.0  # notices a change of the wall clock
_RETRY_SECONDS: Final = 5.0
_PAUSE_SECONDS: Final = 0.05
_REFRESH_SECONDS: Final = 6 * 3600.0
_NO_NODE: Final = "no node serves this name, so it cannot be validated: see `swarmctl domain ls`"


def prepare(tx: WriteTx, settings: ProxySettings, now: float, rng: Random) -> None:
    """Create the ACME account's key and the local CA if they are missing."""
    if settings.acme_ca:
        try:
            roots = parse_chain(settings.acme_ca.encode())
        except BadCertificateError as error:
            raise BadCertificateError("invalid --acme-ca: it has no PEM certificate") from error
        settings.acme_ca = "".join(map(certificates.to_pem, roots))
    if not records.read_secret(tx, records.ACCOUNT_KEY):
        records.write_secret(tx, records.ACCOUNT_KEY, key_pem(certificates.new_key()), rng)
    if not records.read_secret(tx, records.LOCAL_CA):
        authority = certificates.create_local_ca((get_cluster(tx) or api.Cluster()).id, now)
        records.write_secret(tx, records.LOCAL_CA, authority, rng)
    settings.thumbprint = acme_client.thumbprint(records.read_secret(tx, records.ACCOUNT_KEY))


class Issuer:
    """The only writer of certificates."""

    def __init__(
        self,
        store: Store,
        clock: Clock,
        rng: Random,
        changes: Changes,
        serving: Callable[[str], list[bool]],
    ) -> None:
        """`serving` returns whether each working node has a name, and `changes` covers it too."""
        self._store = store
        self._clock = clock
        self._rng = rng
        self._changes = changes
        self._serving = serving
        self._guard = Guard("Issuer", store)
        self._orders: set[str] = set()
        self._waiting_since: dict[str, float] = {}
        self._watched: set[str] = set()
        self._checks = asyncio.Semaphore(_MAX_CHECKS)

    def is_ordering(self, name: str) -> bool:
        return name in self._orders

    async def run(self) -> None:
        """Keep the certificates valid until cancelled."""
        async with asyncio.TaskGroup() as group:
            while True:
                changed, wake_at = self._changes.next, math.inf
                tx = self._store.view()
                claims, stored = records.claims(tx), tx.domains.find()
                # Renewals go first, so that many new names cannot delay them.
                renewals = {domain.id for domain in stored if domain.not_after}
                names = {*claims, *(domain.id for domain in stored)}
                for name in sorted(names, key=lambda name: (name not in renewals, name)):
                    try:
                        with self._guard:
                            step = self._step(claims[name], group) if name in claims else None
                            wake_at = min(wake_at, await (step or self._retire(name)))
                    except SwarmError as error:
                        log.warning("failed to store a domain", extra=fields(reason=error))
                        wake_at = self._clock.now() + _RETRY_SECONDS
                        break
                await self._clock.sleep(_PAUSE_SECONDS)
                seconds = min(_POLL_SECONDS, max(0.0, wake_at - self._clock.now()))
                await wait_event(changed, self._clock, seconds)

    async def _retire(self, name: str) -> float:
        """Keep the record of a name that no service has, for as long as it is of use."""
        forgets_at = schedule.forgets_at(self._read(name))
        if name in self._orders or self._clock.now() < forgets_at:
            await self._update(name, service_id="")
            return math.inf

        def forget(tx: WriteTx) -> None:
            records.write_secret(tx, name, b"", self._rng)
            tx.domains.delete(name)

        await self._store.update(forget)
        return math.inf

    async def _step(self, claim: Claim, group: asyncio.TaskGroup) -> float:
        """Do what is due for a name, and return when to look at it again."""
        name, issuer, now, tx = claim.name, claim.issuer, self._clock.now(), self._store.view()
        settings, domain = records.settings(tx), self._read(name)
        if name in self._orders:
            return math.inf
        if domain.id and domain.service_id != claim.service.id:
            await self._update(name, service_id=claim.service.id)
        if issuer.startswith(records.SECRET):
            await self._copy_secret(claim, now)
            await self._ensure_handshake(claim, now)
            await self._update(name, failures=0, expedited=False)  # These were about an order.
            return math.inf
        if issuer != records.LOCAL:
            await self._ensure_handshake(claim, now)
        due = schedule.due_at(domain, issuer, now, times.seconds(settings.meta.updated_at))
        if now < due:
            is_open = domain.requested_from == issuer and (domain.failures or domain.expedited)
            if domain.issuer == issuer and not is_open:
                await self._update(name, error="")  # The error was about another issuer.
            elif name not in self._watched and self._awaits_node(name):
                self._watched.add(name)
                group.create_task(self._watch(name))
            return due
        if issuer == records.LOCAL:
            pem = certificates.issue_locally(records.read_secret(tx, records.LOCAL_CA), name, now)
            await self._save(claim, _parse_issued(pem, name), issuer)
            return now
        return await self._start_order(claim, settings, group)

    async def _ensure_handshake(self, claim: Claim, now: float) -> None:
        """Give a name a temporary certificate, as the CA may be redirected to HTTPS."""
        domain = self._read(name := claim.name)
        if domain.not_after or now < domain.temporary_until:
            return
        authority = records.read_secret(self._store.view(), records.LOCAL_CA)
        bundle = _parse_issued(certificates.issue_locally(authority, name, now), name)

        def save(tx: WriteTx) -> None:
            records.write_secret(tx, name, bundle.pem, self._rng)
            records.write_domain(
                tx, name, service_id=claim.service.id, temporary_until=bundle.not_after
            )

        await self._store.update(save)

    def _awaits_node(self, name: str) -> bool:
        """Return whether a failed order may be due to an address at which no node answers."""
        domain = self._read(name)
        has_failed = domain.service_id and domain.failures and domain.error
        return bool(has_failed) and domain.reach < Domain.ALL_ADDRESSES

    async def _watch(self, name: str) -> None:
        """Expedite the next order whenever the name reaches the nodes better than before."""

        def expedite(tx: WriteTx, reach: int) -> None:
            if (tx.domains.get(name) or Domain()).error:
                # The schedule starts again, since the CA may have cached the old records.
                records.write_domain(tx, name, reach=reach, expedited=True, failures=0)

        with self._guard:
            await self._clock.sleep(_CHECK_SECONDS)
            while self._awaits_node(name):
                async with self._checks:
                    await self._clock.sleep(_MIN_CHECK_SECONDS)
                    thumbprint = records.settings(self._store.view()).thumbprint
                    reach = await reachability.check(name, thumbprint)
                if reach > self._read(name).reach:
                    await self._persist(partial(self._store.update, partial(expedite, reach=reach)))
                    self._changes.notify()
                await self._clock.sleep(_CHECK_SECONDS)
        self._watched.discard(name)

    async def _start_order(
        self, claim: Claim, settings: ProxySettings, group: asyncio.TaskGroup
    ) -> float:
        """Order a certificate if it can succeed, and return when to look at the name again."""
        name, issuer, now = claim.name, claim.issuer, self._clock.now()
        if reason := proxy_settings.why_no_acme(settings):
            await self._fail(claim, reason, expedited=False)
        elif (ready_at := self._nodes_ready_at(name, now)) > now:
            return ready_at
        elif not any(self._serving(name)):
            await self._fail(claim, _NO_NODE)
        elif len(self._orders) < _MAX_ORDERS:
            attempt = schedule.count_attempt(self._read(name), issuer, now)
            self._orders.add(name)
            try:  # The attempt is stored first, so that it counts even if this manager crashes.
                await self._update(name, service_id=claim.service.id, **attempt)
            except Exception:
                self._orders.discard(name)
                raise
            self._waiting_since.pop(name, None)
            group.create_task(self._order(claim, settings))
        return math.inf

    def _nodes_ready_at(self, name: str, now: float) -> float:
        """Wait a limited time for all nodes to load a new name, as the CA can connect to any."""
        serving = self._serving(name)
        if any(serving) and (all(serving) or self._read(name).not_after):
            return now
        return self._waiting_since.setdefault(name, now) + _NODE_SECONDS

    async def _order(self, claim: Claim, settings: ProxySettings) -> None:
        key = records.read_secret(self._store.view(), records.ACCOUNT_KEY)
        with self._guard:
            try:
                pem = await run_in_daemon_thread(
                    partial(acme_client.obtain, settings, key, claim.name)
                )
                bundle = _parse_issued(pem, claim.name)
            except OrderError as error:
                await self._persist(partial(self._fail_order, claim, error, key))
            else:  # A certificate counts against the CA's limits, so it must not be lost.
                budgets = schedule.count_certificate(self._read(claim.name), self._clock.now())
                await self._persist(partial(self._save, claim, bundle, claim.issuer, **budgets))
        self._orders.discard(claim.name)
        self._changes.notify()

    async def _persist(self, write: Callable[[], Awaitable[None]]) -> None:
        while True:
            try:
                return await write()
            except SwarmError as error:
                log.warning("failed to store a domain", extra=fields(reason=error))
                await self._clock.sleep(_RETRY_SECONDS)

    async def _fail_order(self, claim: Claim, error: OrderError, account_key: bytes) -> None:
        reason, now = str(error), self._clock.now()

        def replace_account(tx: WriteTx) -> None:
            if records.read_secret(tx, records.ACCOUNT_KEY) == account_key:  # once for all names
                key, settings = key_pem(certificates.new_key()), tx.proxies.copy(proxy_settings.ID)
                records.write_secret(tx, records.ACCOUNT_KEY, key, self._rng)
                settings.thumbprint = acme_client.thumbprint(key)
                tx.proxies.update(settings)

        if isinstance(error, DeactivatedError):
            await self._store.update(replace_account)
        elif isinstance(error, UnreachableError):
            reason = status.with_down_nodes(self._store.view(), reason)
        await self._fail(claim, reason, retry_after=now + error.wait_seconds)

    async def _copy_secret(self, claim: Claim, now: float) -> None:
        """Serve a copy of the user's certificate, so that an invalid version replaces nothing."""
        secret_name = claim.issuer.removeprefix(records.SECRET)
        if (secret := records.latest_version(self._store.view(), secret_name)) is None:
            fix = f"run `swarmctl secret create {secret_name} FILE`"
            await self._fail(claim, f"secret {secret_name} does not exist: {fix}")
            return
        issuer, problem = records.SECRET + secret.id, ""
        if self._read(claim.name).issuer != issuer:
            if isinstance(bundle := certificates.parse_bundle(secret.spec.data, claim.name), str):
                problem = bundle
            elif bundle.not_before <= now < bundle.not_after:
                await self._save(claim, bundle, issuer)
            else:
                problem = f"is valid from {_day(bundle.not_before)} to {_day(bundle.not_after)}"
        if not problem and now >= schedule.warns_at(domain := self._read(claim.name)):
            problem = f"is valid only until {_day(domain.not_after)}"
        if problem:
            fix = f"pass a chain and its key to `swarmctl secret update {secret_name}`"
            await self._fail(claim, f"secret {secret.spec.annotations.name} {problem}: {fix}")
        else:
            await self._update(claim.name, error="")

    async def _save(self, claim: Claim, bundle: Bundle, issuer: str, **budgets: float) -> None:
        def save(tx: WriteTx) -> None:
            records.write_secret(tx, claim.name, bundle.pem, self._rng)
            records.write_domain(
                tx,
                claim.name,
                service_id=claim.service.id,
                issuer=issuer,
                not_before=bundle.not_before,
                not_after=bundle.not_after,
                requested_from=issuer,
                attempted_at=self._clock.now(),
                failures=0,
                error="",
                expedited=False,
                reach=Domain.NO_ADDRESS,
                retry_after=0,
                **(budgets or {"failures_refilled_at": 0, "certificates_refilled_at": 0}),
            )

        await self._store.update(save)
        log.info(
            "certificate stored", extra=fields(domain=claim.name, until=_day(bundle.not_after))
        )

    async def _fail(self, claim: Claim, reason: str, **values: Any) -> None:
        domain, now = self._read(claim.name), self._clock.now()
        error = single_line(reason[:_MAX_ERROR_CHARS])
        if error != domain.error:
            log.warning(
                "failed to get a certificate", extra=fields(domain=claim.name, reason=error)
            )
        # Alerts repeat near the expiry, which needs a change of the record.
        is_old = now - times.seconds(domain.meta.updated_at) > _REFRESH_SECONDS
        values |= {"service_id": claim.service.id, "error": error}
        if is_old or _differs(domain, values):
            await self._store.update(lambda tx: records.write_domain(tx, claim.name, **values))

    def _read(self, name: str) -> Domain:
        return self._store.view().domains.get(name) or Domain()

    async def _update(self, name: str, **values: Any) -> None:
        if _differs(self._read(name), values):
            await self._store.update(lambda tx: records.write_domain(tx, name, **values))


def _differs(domain: Domain, values: dict[str, Any]) -> bool:
    return any(getattr(domain, field) != value for field, value in values.items())


def _parse_issued(pem: bytes, name: str) -> Bundle:
    if isinstance(bundle := certificates.parse_bundle(pem, name), str):
        raise OrderError(f"the CA's response {bundle}")
    return bundle


def _day(seconds: float) -> str:
    return f"{datetime.fromtimestamp(seconds, UTC):%Y-%m-%d %H:%M} UTC"

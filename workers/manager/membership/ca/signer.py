"""The signer, which issues certificates for pending requests and commits them in batches."""

import asyncio
import contextlib
from collections.abc import Callable, Iterable
from dataclasses import dataclass
from random import Random
from typing import Final

from swarmd import api
from swarmd.api import times
from swarmd.common.backoff import Backoff
from swarmd.common.clock import Clock
from swarmd.common.logs import fields, get_logger
from swarmd.errors import CorruptStateError, NotFoundError, SwarmError, UnavailableError
from swarmd.security.certificates import (
    BadCertificateError,
    check_chain,
    parse_chain,
    parse_identity,
)
from swarmd.security.external_ca import ExternalCA, ExternalCAError
from swarmd.security.identity import MANAGER, WORKER, Identity
from swarmd.security.root_ca import (
    DEFAULT_EXPIRY_SECONDS,
    EARLIEST_TRUE_TIME,
    get_signer,
    parse_request_key,
)
from swarmd.security.root_ca import Signer as RootSigner
from swarmd.store import (
    Committed,
    Deleted,
    Event,
    Select,
    Store,
    WatchOverflowError,
    WriteTx,
    get_cluster,
)
from swarmd.store.events import Change
from workers.manager.membership.ca.external_queue import ExternalSigningQueue

log = get_logger(__name__)

_State = api.IssuanceStatus.State
_TO_SIGN: Final = frozenset({_State.PENDING, _State.RENEW})
_FINAL: Final = frozenset({_State.ISSUED, _State.FAILED, _State.ROTATE})
FindExternalCA = Callable[[api.Cluster], ExternalCA | None]
_OU: Final = {api.NodeRole.MANAGER: MANAGER, api.NodeRole.WORKER: WORKER}


@dataclass(frozen=True, slots=True)
class SigningResult:
    """The certificate or the error that resulted from a request."""

    node_id: str
    csr: bytes
    certificate: bytes
    failure: str

    def apply(self, tx: WriteTx) -> None:
        """Store the result, unless the node has sent a different request since."""
        node = tx.nodes.copy(self.node_id)
        if node.certificate.csr != self.csr or node.certificate.status.state not in _TO_SIGN:
            return
        if not self.failure:
            node.certificate.certificate = self.certificate
        node.certificate.status.state = _State.FAILED if self.failure else _State.ISSUED
        node.certificate.status.err = self.failure
        tx.nodes.update(node)

    def record_error(self, tx: WriteTx) -> None:
        """Record a temporary error in the certificate status, leaving the request pending."""
        node = tx.nodes.copy(self.node_id)
        if node.certificate.csr == self.csr and node.certificate.status.err != self.failure:
            node.certificate.status.err = self.failure
            tx.nodes.update(node)


def needs_signing(node: api.Node) -> bool:
    """Return whether the node has a pending renewal or an accepted first request."""
    state = node.certificate.status.state
    accepted = node.spec.membership == api.NodeSpec.Membership.ACCEPTED
    return state == _State.RENEW or (state == _State.PENDING and accepted)


def is_final(node: api.Node) -> bool:
    return node.certificate.status.state in _FINAL


class Signer:
    """The leader component that signs requests and notifies callers waiting for them."""

    def __init__(
        self, store: Store, clock: Clock, rng: Random, external: FindExternalCA = lambda _: None
    ) -> None:
        self._store = store
        self._external = external
        self._clock = clock
        self._rng = rng
        self._external_queue = ExternalSigningQueue(self._process_external, clock, rng)
        self._root = api.RootCA()
        self._signer: RootSigner | None = None
        self._waiters: dict[str, set[asyncio.Future[api.Node]]] = {}
        self._doubtful: dict[str, tuple[bytes, float]] = {}  # by node: PEM and monotonic expiry
        self.running = False

    async def run(self) -> None:
        """Sign pending and new requests until cancelled."""
        self.running = True
        try:
            async with self._external_queue:
                await self._follow_with_retry()
        finally:
            self.running = False
            self._fail_waiters()

    async def wait_final(self, node_id: str) -> api.Node:
        """Return the node once its certificate is issued or rejected.

        Raises NotFoundError if the node is removed, or UnavailableError if the signer stops.
        """
        node = self._store.view().nodes.get(node_id)
        if node is None:
            raise NotFoundError("node", node_id)
        if is_final(node):
            return node
        if not self.running:
            raise UnavailableError("this manager is not signing certificates now")
        waiter: asyncio.Future[api.Node] = asyncio.get_running_loop().create_future()
        waiters = self._waiters.setdefault(node_id, set())
        waiters.add(waiter)
        try:
            return await waiter
        finally:
            waiters.discard(waiter)
            if not waiters and self._waiters.get(node_id) is waiters:
                del self._waiters[node_id]

    def is_misdated(self, node_id: str, pem: bytes) -> bool:
        """Return whether a certificate is only invalid because it was issued under a wrong clock.

        An expired one qualifies if this process issued it when its clock may have been behind, and
        its lifetime has not really passed.
        """
        certificate, now = parse_chain(pem)[0], self._clock.now()
        if now < certificate.not_valid_before_utc.timestamp():
            return now >= EARLIEST_TRUE_TIME
        issued, expires_at = self._doubtful.get(node_id, (b"", 0.0))
        is_expired = now >= certificate.not_valid_after_utc.timestamp()
        return is_expired and pem == issued and self._clock.monotonic() < expires_at

    async def _follow_with_retry(self) -> None:
        backoff = Backoff(0.2, 10.0, self._rng)
        while True:
            try:
                await self._follow(backoff)
            except WatchOverflowError:
                continue
            except SwarmError as error:
                delay = backoff.next()
                log.warning(
                    "cannot sign certificates", extra=fields(reason=error, retry_seconds=delay)
                )
                await self._clock.sleep(delay)

    async def _follow(self, backoff: Backoff) -> None:
        async with self._store.watch(Select(api.Node, where=self._is_relevant)) as watcher:
            view = self._store.view()
            for node_id in list(self._waiters):
                self._wake(node_id, view.nodes.get(node_id))
            await self._sign([node for node in view.nodes.find() if needs_signing(node)])
            while True:
                await self._handle_events(await watcher.next())
                backoff.reset()

    def _is_relevant(self, event: Change[api.Node]) -> bool:
        return needs_signing(event.object) or event.object.id in self._waiters

    async def _handle_events(self, events: Iterable[Event]) -> None:
        changed: dict[str, api.Node | None] = {}
        for event in events:
            if isinstance(event, Committed):
                continue
            changed[event.object.id] = None if isinstance(event, Deleted) else event.object
        for node_id, node in changed.items():
            self._wake(node_id, node)
        await self._sign(
            [node for node in changed.values() if node is not None and needs_signing(node)]
        )

    async def _sign(self, nodes: list[api.Node]) -> None:
        if not nodes:
            return
        view = self._store.view()
        cluster = get_cluster(view)
        assert cluster is not None  # nodes can only join an existing cluster
        if await asyncio.to_thread(self._external, cluster) is not None:
            for node in nodes:
                self._external_queue.submit(node.id)
            return
        signer, now = self._get_signer(cluster), self._clock.now()
        expiry = expiry_seconds(cluster)
        results = await asyncio.to_thread(
            lambda: [sign(signer, node, cluster.id, expiry, now) for node in nodes]
        )
        for node, result in zip(nodes, results, strict=True):
            if result.certificate and _may_be_behind(now, node.certificate.certificate):
                self._doubtful[node.id] = result.certificate, self._clock.monotonic() + expiry
        await self._commit(results)

    async def _process_external(self, node_id: str) -> bool:
        """Send the node's request to an external CA. Returns True if none was pending.

        If no CA responds, records the error in the node's status and raises ExternalCAError.
        """
        view = self._store.view()
        node = view.nodes.get(node_id)
        if node is None or not needs_signing(node):
            return True
        cluster = get_cluster(view)
        assert cluster is not None  # nodes can only join an existing cluster
        external = await asyncio.to_thread(self._external, cluster)
        if external is None:  # the cluster signs its own certificates again
            signer, expiry = self._get_signer(cluster), expiry_seconds(cluster)
            await self._commit([sign(signer, node, cluster.id, expiry, self._clock.now())])
            return False
        try:
            signed = await asyncio.to_thread(sign_externally, external, node, cluster)
        except ExternalCAError as error:
            failure = SigningResult(node.id, node.certificate.csr, b"", str(error))
            await self._store.batch([failure.record_error])
            raise
        await self._commit([signed])
        return False  # the node may have sent another request meanwhile

    async def _commit(self, results: list[SigningResult]) -> None:
        outcomes = await self._store.batch([result.apply for result in results])
        for result, outcome in zip(results, outcomes, strict=True):
            self._log_result(result, outcome)

    def _log_result(self, result: SigningResult, outcome: SwarmError | None) -> None:
        if isinstance(outcome, NotFoundError):
            return  # the node was removed
        if isinstance(outcome, SwarmError):
            raise outcome
        if result.failure:
            details = fields(node=result.node_id, reason=result.failure)
            log.warning("refused to sign a certificate", extra=details)
        else:
            log.info("issued a certificate", extra=fields(node=result.node_id))

    def _get_signer(self, cluster: api.Cluster) -> RootSigner:
        if self._signer is None or self._root != cluster.root_ca:
            try:
                self._signer, self._root = get_signer(cluster.root_ca), cluster.root_ca
            except BadCertificateError as error:
                text = f"invalid root CA in the store: {error}"
                raise CorruptStateError(text) from error
        return self._signer

    def _wake(self, node_id: str, node: api.Node | None) -> None:
        for waiter in self._waiters.get(node_id, ()):
            if waiter.done():
                continue
            if node is None:
                waiter.set_exception(NotFoundError("node", node_id))
            elif is_final(node):
                waiter.set_result(node)

    def _fail_waiters(self) -> None:
        for waiter in (waiter for waiters in self._waiters.values() for waiter in waiters):
            if not waiter.done():
                waiter.set_exception(UnavailableError("this manager no longer signs certificates"))


def _may_be_behind(now: float, previous_pem: bytes) -> bool:
    """Return whether the time is implausible, or earlier than a node's previous certificate."""
    begin = EARLIEST_TRUE_TIME
    with contextlib.suppress(BadCertificateError):
        begin = max(begin, parse_chain(previous_pem)[0].not_valid_before_utc.timestamp())
    return now < begin


def expiry_seconds(cluster: api.Cluster) -> float:
    """Return the validity period of new certificates."""
    if not cluster.spec.ca_config.HasField("node_cert_expiry"):
        return DEFAULT_EXPIRY_SECONDS
    return times.seconds(cluster.spec.ca_config.node_cert_expiry)


def sign_externally(external: ExternalCA, node: api.Node, cluster: api.Cluster) -> SigningResult:
    """Sign a request at an external CA and verify the resulting certificate.

    A malformed request is not sent, because its rejection would look like a CA failure.
    """
    request = node.certificate
    identity = _identity(node, cluster.id)
    try:
        parse_request_key(request.csr)
        chain = parse_chain(pem := external.sign(request.csr, identity))
        check_chain(chain, parse_chain(external.roots_pem))
        certified = parse_identity(chain[0])
    except BadCertificateError as error:
        return SigningResult(node.id, request.csr, b"", str(error))
    failure = "" if certified == identity else "the external CA certified a different node"
    return SigningResult(node.id, request.csr, b"" if failure else pem, failure)


def _identity(node: api.Node, cluster_id: str) -> Identity:
    request = node.certificate
    return Identity(request.cn or node.id, _OU.get(request.role, WORKER), cluster_id)


def sign(
    signer: RootSigner, node: api.Node, cluster_id: str, expiry: float, now: float
) -> SigningResult:
    """Sign a node's request with the cluster's root CA."""
    request = node.certificate
    identity = _identity(node, cluster_id)
    try:
        certificate = signer.sign(request.csr, identity, expiry, now)
    except BadCertificateError as error:
        return SigningResult(node.id, request.csr, b"", str(error))
    except Exception as error:  # a request that stayed pending would block all later ones
        log.exception("failed to sign a certificate", extra=fields(node=node.id))
        return SigningResult(node.id, request.csr, b"", f"cannot sign the request: {error}")
    return SigningResult(node.id, request.csr, certificate, "")

"""Renewal of the manager's certificate before it expires and when the root CA changes.

Like any node, the manager submits its request through its node object. Existing connections stay
open, and new ones use the new certificate. The local agent reads the same files.

A manager whose certificate is expired or not valid yet cannot reach the leader. It signs a new one
with the root key in its store.
"""

import asyncio
from collections.abc import Callable
from random import Random
from typing import Final

from swarmd import api
from swarmd.api import nodes
from swarmd.api.protos.ca_pb2_grpc import NodeCAStub
from swarmd.common.backoff import Backoff
from swarmd.common.clock import Clock
from swarmd.common.concurrency import wait_event
from swarmd.common.logs import fields, get_logger
from swarmd.errors import SwarmError, UnavailableError
from swarmd.rpc.forward import Leader, translate_leader_errors
from swarmd.security.certificates import (
    BadCertificateError,
    NodeCertificates,
    new_request,
    root_validity_error,
)
from swarmd.security.root_ca import BACKDATE_SECONDS, issue_node_certificates
from swarmd.state.state_dir import StateDir
from swarmd.store import Select, Store, Watcher, get_cluster
from workers.manager.membership.ca.damaged_files import restore_files
from workers.manager.membership.ca.requests import request_renewal
from workers.manager.membership.ca.rotation import is_signed_by_next_root
from workers.manager.membership.ca.signer import Signer, expiry_seconds

log = get_logger(__name__)

_RENEWAL_START: Final = 0.5  # fraction of the validity period
_RENEWAL_END: Final = 0.8
_MIN_RETRY_SECONDS: Final = 5.0
_MAX_RETRY_SECONDS: Final = 60.0
_CALL_TIMEOUT_SECONDS: Final = 30.0
_MAX_SLEEP_SECONDS: Final = 10.0  # limits the delay after a clock step or a suspend
_CONFIRM_SECONDS: Final = 9.0  # a clock that is only briefly wrong does not replace a certificate
_State = api.IssuanceStatus.State


class CertificateRenewer:
    """The renewal loop. `on_change` receives the new certificates after they are saved."""

    def __init__(
        self,
        store: Store,
        signer: Signer,
        certificates: NodeCertificates,
        state_dir: StateDir,
        *,
        on_change: Callable[[NodeCertificates], None],
        leader: Leader | None = None,
        clock: Clock,
        rng: Random,
    ) -> None:
        self._store = store
        self._signer = signer
        self._certificates = certificates
        self._node_id = certificates.identity.node_id
        self._state_dir = state_dir
        self._on_change = on_change
        self._leader = leader
        self._clock = clock
        self._rng = rng
        self._wakeup = asyncio.Event()
        self._exposed = False
        self._invalid_since: float | None = None
        self._renew_at = self._renewal_time()

    def mark_key_exposed(self) -> None:
        """Schedule a renewal because the private key was stored unencrypted."""
        self._exposed = True
        self._wakeup.set()

    async def run(self) -> None:
        """Keep the certificate valid until cancelled."""
        own_node = Select(api.Node, where=lambda event: event.object.id == self._node_id)
        async with asyncio.TaskGroup() as group:
            group.create_task(self._store.follow(self._follow, own_node, Select(api.Cluster)))
            group.create_task(self._renewal_loop())

    async def _renewal_loop(self) -> None:
        backoff = Backoff(_MIN_RETRY_SECONDS, _MAX_RETRY_SECONDS, self._rng)
        while True:
            self._wakeup.clear()
            try:
                await self._reconcile()
                await asyncio.to_thread(restore_files, self._certificates, self._state_dir)
                backoff.reset()
            except (SwarmError, OSError) as error:
                delay = backoff.next()
                details = fields(reason=error, retry_seconds=round(delay))
                log.warning("cannot renew this manager's certificate", extra=details)
                await self._clock.sleep(delay)
                continue
            await wait_event(self._wakeup, self._clock, _MAX_SLEEP_SECONDS)

    async def _follow(self, watcher: Watcher) -> None:
        self._wakeup.set()
        async for _ in watcher:
            self._wakeup.set()

    async def _reconcile(self) -> None:
        view = self._store.view()
        cluster = get_cluster(view)
        assert cluster is not None  # guaranteed by bootstrap
        root = cluster.root_ca.ca_cert
        node = view.nodes.get(self._node_id)
        rotate = (
            node is not None
            and node.certificate.status.state == _State.ROTATE
            and node.role == api.NodeRole.MANAGER  # a demoted manager restarts as a worker
        )
        lost = node is not None and self._is_key_lost(node.certificate, cluster.root_ca)
        now = self._clock.now()
        is_valid = self._certificates.is_valid(now)
        # If the root is not valid either, the clock is wrong and a new certificate would not help.
        can_help = not root_validity_error(root, now)
        must_replace = self._is_confirmed(is_invalid=can_help and not is_valid)
        if must_replace and cluster.root_ca.ca_key and nodes.is_manager(node):
            await self._sign_own(cluster)
        elif must_replace or rotate or lost or self._exposed:
            await self._renew(root)
        elif can_help and is_valid and now >= self._renew_at:
            await self._renew(root)
            if self._clock.now() >= self._renew_at:
                raise UnavailableError("the new certificate is already due: check the clocks")
        elif root != self._certificates.root_pem:
            await self._adopt_root(root)

    def _is_confirmed(self, *, is_invalid: bool) -> bool:
        """Return whether the certificate has been invalid for long enough to replace it."""
        if not is_invalid:
            self._invalid_since = None
            return False
        if self._invalid_since is None:
            self._invalid_since = self._clock.monotonic()
        return self._clock.monotonic() - self._invalid_since >= _CONFIRM_SECONDS

    async def _sign_own(self, cluster: api.Cluster) -> None:
        current, now = self._certificates, self._clock.now()
        expiry = expiry_seconds(cluster)
        await self._install(issue_node_certificates(cluster.root_ca, current.identity, expiry, now))
        log.warning(
            "replaced this manager's certificate: check the clock",
            extra=fields(reason=current.validity_error(now)),
        )

    def _is_key_lost(self, issued: api.Certificate, root: api.RootCA) -> bool:
        """Return whether an earlier process crashed before saving the issued certificate's key.

        Root rotation would otherwise wait a minute for that certificate to be used.
        """
        return (
            issued.status.state == _State.ISSUED
            and is_signed_by_next_root(issued.certificate, root)
            and issued.certificate != self._certificates.certificate_pem
        )

    async def _adopt_root(self, root: bytes) -> None:
        """Trust a new root, and renew the certificate unless it is valid under that root."""
        current = self._certificates
        try:
            await self._install(
                NodeCertificates.from_pem(root, current.certificate_pem, current.key_pem)
            )
        except BadCertificateError:
            await self._renew(root)
        else:
            log.info("switched to the new root CA")

    async def _renew(self, root: bytes) -> None:
        csr, key = new_request()
        issued = await self._request_certificate(csr)
        if issued.csr != csr or issued.status.state != _State.ISSUED:
            reason = issued.status.err or "another request replaced this one"
            raise UnavailableError(f"certificate was not issued: {reason}")
        await self._install(NodeCertificates.from_pem(root, issued.certificate, key))
        self._exposed = False
        self._invalid_since = None
        end = f"{self._certificates.not_after:%Y-%m-%d %H:%M} UTC"
        log.info("renewed this manager's certificate", extra=fields(until=end))

    async def _request_certificate(self, csr: bytes) -> api.Certificate:
        """Request a certificate from the local signer or the leader."""
        if self._leader is None or self._leader.is_local:
            await self._store.update(lambda tx: request_renewal(tx, self._node_id, csr))
            return (await self._signer.wait_final(self._node_id)).certificate
        stub = NodeCAStub(await self._leader.channel())
        request = api.IssueNodeCertificateRequest(csr=csr)
        status = api.NodeCertificateStatusRequest(node_id=self._node_id)
        with translate_leader_errors():
            await stub.IssueNodeCertificate(request, timeout=_CALL_TIMEOUT_SECONDS)
            return (
                await stub.NodeCertificateStatus(status, timeout=_CALL_TIMEOUT_SECONDS)
            ).certificate

    async def _install(self, certificates: NodeCertificates) -> None:
        await asyncio.to_thread(certificates.save, self._state_dir)
        self._certificates = certificates
        self._renew_at = self._renewal_time()
        self._on_change(certificates)

    def _renewal_time(self) -> float:
        """Choose a random renewal time, so that managers do not all renew at once."""
        begin, end = (
            moment.timestamp()
            for moment in (self._certificates.not_before, self._certificates.not_after)
        )
        # Certificates are backdated to tolerate clock skew.
        begin = min(begin + BACKDATE_SECONDS, (begin + end) / 2)
        return begin + (end - begin) * self._rng.uniform(_RENEWAL_START, _RENEWAL_END)

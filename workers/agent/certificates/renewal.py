"""Renew a worker's certificate before it expires, or when a manager requests it.

Existing sessions continue, and new connections use the new certificate. On a manager node, the
manager process renews the certificate instead.
"""

import asyncio
import contextlib
from collections.abc import AsyncIterator, Awaitable, Callable
from datetime import datetime
from random import Random
from typing import Final

from grpc import aio

from swarmd import api
from swarmd.common.backoff import Backoff
from swarmd.common.clock import Clock
from swarmd.common.concurrency import wait_event
from swarmd.common.logs import fields, get_logger
from swarmd.errors import CannotBootError, FailedPreconditionError, SwarmError, UnavailableError
from swarmd.security.certificates import BadCertificateError, NodeCertificates, new_request
from swarmd.security.identity import WORKER
from swarmd.security.root_ca import BACKDATE_SECONDS
from swarmd.state.peers_file import Remote
from workers.agent.certificates.enrollment import (
    INCOMPATIBLE_MANAGERS,
    Request,
    accepts_swarmd_managers,
    issue,
    replace_misdated,
    wait_issued,
)
from workers.agent.common.remotes import BAD, Remotes
from workers.common.dialer import Dialer
from workers.common.reconcile import Failures

log = get_logger(__name__)

_EARLIEST: Final = 0.5  # The renewal window, as fractions of the certificate's lifetime.
_LATEST: Final = 0.8
_MIN_RETRY_SECONDS: Final = 5.0
_MAX_RETRY_SECONDS: Final = 3600.0
_MAX_SLEEP_SECONDS: Final = 10.0  # Limits the delay after a clock step or a suspend.
_IDLE_SECONDS: Final = 3600.0
_MANAGER_RENEWAL_TIMEOUT: Final = 60.0  # Time for the local manager to renew after expiry.
_PROMOTION_ADVICE: Final = (
    "no action is required and tasks keep running; to list this node as a worker again, demote it,"
    " or if that fails, run `swarmd leave`, remove the node, and join with the worker token"
)
_State = api.IssuanceStatus.State


def renewal_time(not_before: datetime, not_after: datetime, rng: Random) -> float:
    """Return the Unix time at which to renew, randomized to spread the load on the CA."""
    end = not_after.timestamp()
    # Certificates are backdated to tolerate clock skew.
    begin = min(not_before.timestamp() + BACKDATE_SECONDS, (not_before.timestamp() + end) / 2)
    return begin + (end - begin) * rng.uniform(_EARLIEST, _LATEST)


class Renewal:
    """The loop that keeps this node's certificate valid.

    `rejoin`, if provided, enrolls the node again after its certificate has expired. `on_renewed` is
    called whenever the certificate files have changed.
    """

    def __init__(
        self,
        *,
        dialer: Dialer,
        remotes: Remotes,
        session_channel: Callable[[], aio.Channel | None],
        rejoin: Callable[[], Awaitable[NodeCertificates]] | None,
        on_renewed: Callable[[], None],
        manager_error: Callable[[], str] = lambda: "",
        clock: Clock,
        rng: Random,
    ) -> None:
        self._dialer = dialer
        self._remotes = remotes
        self._session_channel = session_channel
        self._rejoin = rejoin
        self._on_renewed = on_renewed
        self._manager_error = manager_error
        self._clock = clock
        self._rng = rng
        self._requested = asyncio.Event()
        self._announced_root = b""
        self._rotate = False
        self._warned = False

    def handle_message(self, message: api.SessionMessage) -> None:
        """Schedule an update if the manager announces a new root CA, role or rotation."""
        if self._dialer.role != WORKER:
            return
        if message.RootCA and message.RootCA != self._dialer.certificates.root_pem:
            self._announced_root = message.RootCA
            self._requested.set()
        promoted = message.node.role == api.NodeRole.MANAGER and not self._warned
        demoted = (
            message.HasField("node")
            and message.node.role == api.NodeRole.WORKER
            and self._dialer.certificates.identity.role != WORKER
        )
        if promoted or demoted or message.node.certificate.status.state == _State.ROTATE:
            self._rotate = True
            self._requested.set()

    async def run(self) -> None:
        """Renew the certificate whenever it is due, until cancelled.

        On a manager node, act only if the certificate stays expired. That happens if the node was
        removed from the quorum, so that its manager process cannot renew it.
        """
        backoff = Backoff(_MIN_RETRY_SECONDS, _MAX_RETRY_SECONDS, self._rng)
        with Failures("renew the certificate", self._clock) as failures:
            while True:
                failures.clear_unless_repeated()  # The manager process may have renewed it.
                await self._wait_due()
                previous = self._dialer.certificates
                try:
                    await self._update_certificates()
                    if self._dialer.certificates is previous:  # Avoid a busy loop.
                        raise UnavailableError("the certificate did not change")
                    self._check_not_due(previous)
                    backoff.reset()
                    failures.clear()
                except (SwarmError, OSError) as error:
                    failures.add(error)
                    await self._back_off(backoff.next())

    async def _back_off(self, delay: float) -> None:
        """Wait before the next attempt, but only briefly while the certificate is invalid.

        A clock on this or another host can be corrected at any time.
        """
        while delay > 0:
            await self._clock.sleep(min(delay, _MAX_SLEEP_SECONDS))
            delay = delay - _MAX_SLEEP_SECONDS if self._dialer.is_valid else 0

    def _check_not_due(self, previous: NodeCertificates) -> None:
        """Raise UnavailableError if a new certificate would be renewed again at once."""
        current = self._dialer.certificates
        due = renewal_time(current.not_before, current.not_after, self._rng)
        is_due = due <= self._clock.now() or not self._dialer.is_valid
        if is_due and current.certificate_pem != previous.certificate_pem:
            raise UnavailableError("this host's clock differs from the manager's")

    async def _wait_due(self) -> None:
        """Wait until a renewal is due or requested. Reschedule if the certificate is replaced."""
        certificates, due = None, 0.0
        while not self._requested.is_set():
            if self._dialer.role != WORKER:
                can_rejoin = self._dialer.expired and self._rejoin is not None
                timeout = _MANAGER_RENEWAL_TIMEOUT if can_rejoin else _IDLE_SECONDS
                await wait_event(self._requested, self._clock, timeout)
                if can_rejoin and self._dialer.expired:
                    return
                continue
            if certificates is not self._dialer.certificates:
                certificates = self._dialer.certificates
                due = renewal_time(certificates.not_before, certificates.not_after, self._rng)
            remaining = due - self._clock.now()
            if remaining <= 0 or not self._dialer.is_valid:
                return
            await wait_event(self._requested, self._clock, min(remaining, _MAX_SLEEP_SECONDS))

    async def _update_certificates(self) -> None:
        """Adopt the announced root CA if it validates the current certificate, or else renew."""
        self._requested.clear()
        rotate, self._rotate = self._rotate, False
        try:
            if rotate or not await self._adopt_root():
                # A requested renewal also works if this host's clock is behind.
                can_renew = self._dialer.is_valid or (rotate and not self._dialer.expired)
                await (self._renew() if can_renew else self._recover())
        except BaseException:
            self._rotate |= rotate
            self._requested.set()
            raise

    async def _adopt_root(self) -> bool:
        current = self._dialer.certificates
        try:
            updated = NodeCertificates.from_pem(
                self._announced_root, current.certificate_pem, current.key_pem
            )
            await self._install(updated, self._dialer.worker_reason)
        except BadCertificateError:
            return False
        log.info("adopted a new root CA")
        return True

    async def _renew(self) -> None:
        csr, key = new_request()
        remote = self._remotes.select()
        try:
            async with self._connection(remote) as channel:
                node_id = await issue(channel, Request(csr, key))
                chain = await wait_issued(channel, node_id, csr, self._clock, self._rng)
                renewed = self._assemble(chain, key)
                reason = (
                    await self._check_promotion(channel) if renewed.identity.role != WORKER else ""
                )
        except UnavailableError:
            self._remotes.observe_known(remote, BAD)  # Prefer another manager next time.
            raise
        except aio.UsageError as error:
            raise UnavailableError("the session closed during the renewal") from error
        if renewed.is_expired(self._clock.now()):
            raise UnavailableError("the new certificate has already expired: check the clocks")
        await self._install(renewed, reason)
        if reason:
            self._warn_not_promoted(reason)
        end = f"{self._dialer.certificates.not_after:%Y-%m-%d %H:%M} UTC"
        log.info("renewed the certificate", extra=fields(until=end))

    @contextlib.asynccontextmanager
    async def _connection(self, remote: Remote) -> AsyncIterator[aio.Channel]:
        """Borrow the session's channel, or open a new one if there is no session.

        The session's channel is already authenticated, which matters during a root CA rotation.
        """
        if (channel := self._session_channel()) is not None:
            yield channel
            return
        async with self._dialer.dial(remote.addr) as channel:
            yield channel

    def _assemble(self, chain: bytes, key: bytes) -> NodeCertificates:
        """Combine the chain and key with the announced root CA, or else the current one."""
        current = self._dialer.certificates
        try:
            renewed = NodeCertificates.from_pem(
                self._announced_root or current.root_pem, chain, key
            )
        except BadCertificateError:
            renewed = NodeCertificates.from_pem(current.root_pem, chain, key)
        if renewed.identity.node_id != current.identity.node_id:
            raise FailedPreconditionError("the manager issued a certificate for a different node")
        return renewed

    async def _check_promotion(self, channel: aio.Channel) -> str:
        """Return the reason why this node cannot become a manager, or an empty string."""
        if not await accepts_swarmd_managers(channel):
            return INCOMPATIBLE_MANAGERS
        return await asyncio.to_thread(self._manager_error)

    def _warn_not_promoted(self, reason: str) -> None:
        """Warn once that this node remains a worker despite its manager certificate."""
        if not self._warned:
            self._warned = True
            log.warning(
                "this node was promoted, but stays a worker",
                extra=fields(reason=reason, do=_PROMOTION_ADVICE),
            )

    async def _recover(self) -> None:
        """Replace a certificate that is expired or not valid yet, and so cannot authenticate."""
        if self._rejoin is None or not self._dialer.expired:
            await self._replace_misdated()
            return
        try:
            await self._rejoin()
        except CannotBootError as error:
            raise UnavailableError(str(error)) from error
        await self._dialer.reload()
        self._on_renewed()

    async def _replace_misdated(self) -> None:
        current, address = self._dialer.certificates, self._remotes.select().addr
        try:
            chain = await replace_misdated(address, current, self._clock, self._rng)
        except SwarmError as error:
            raise UnavailableError(
                f"{current.validity_error(self._clock.now())}: if the clocks are correct, start"
                f" this node with --join-addr and a valid --join-token ({error})"
            ) from error
        await self._install(self._assemble(chain, current.key_pem), self._dialer.worker_reason)
        log.info("replaced a certificate that was issued under a wrong clock")

    async def _install(self, certificates: NodeCertificates, worker_reason: str = "") -> None:
        await self._dialer.save(certificates, worker_reason)
        self._on_renewed()

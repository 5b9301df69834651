"""Accept TLS connections and close those that exceed a limit.

Idle, slow and malformed clients have a bounded cost. At most `MAX_HANDSHAKES` handshakes run at
once, each with a timeout, and the oldest is evicted when all slots are in use. Likewise, the oldest
anonymous client is evicted when there are too many. Anonymous clients can send little data, and
share a limited part of the event loop's time.

A connection is closed when its client certificate expires or a ping gets no response.
"""

import asyncio
import contextlib
import errno
import socket
import ssl
from dataclasses import dataclass
from enum import Enum, auto
from functools import partial
from pathlib import Path
from random import Random
from typing import Final

from swarmd.common.backoff import Backoff
from swarmd.common.clock import Clock
from swarmd.common.concurrency import sleep_aligned, time_limit, wait_readable
from swarmd.common.logs import fields, get_logger
from swarmd.errors import ResourceExhaustedError
from swarmd.rpc.accounts import lookup_peer
from swarmd.rpc.budgets import Account, Accounts, Budget
from swarmd.rpc.calls import REQUEST_TIMEOUT_SECONDS, Calls
from swarmd.rpc.etcd_handover import send_connection
from swarmd.rpc.http2.frames import ENHANCE_YOUR_CALM, ProtocolError
from swarmd.rpc.limits import DescriptorLimit
from swarmd.rpc.tls_session import TlsSession
from swarmd.security.certificates import NodeCertificates
from swarmd.security.identity import Peer
from swarmd.security.tls import local_context, remote_context, timeless_context

log = get_logger(__name__)

MAX_HANDSHAKES: Final = 256
MAX_ANONYMOUS_CLIENTS: Final = 512  # a joining node is briefly anonymous
HANDSHAKE_TIMEOUT_SECONDS: Final = 10.0
_MAX_ACCEPT_BATCH: Final = 32
_SWEEP_SECONDS: Final = 2.0
# Idle time is counted in sweeps, so that a stalled event loop does not disconnect clients.
_SWEEPS_TO_PING: Final = 15
_SWEEPS_TO_CLOSE: Final = 25
_SWEEPS_TO_REJECT: Final = REQUEST_TIMEOUT_SECONDS / _SWEEP_SECONDS
_EVICT_AFTER_SECONDS: Final = 1.0  # a normal handshake is much faster, even on a busy loop


class ListenerKind(Enum):
    """How a listener's clients are authenticated."""

    REMOTE = auto()  # by a node certificate
    CONTROL = auto()  # by the socket's permissions, as admins
    USERS = auto()  # by the kernel, as Unix users


@dataclass(slots=True)
class _Client:
    """An established connection, and its state at the last sweep."""

    peer: Peer
    account: Account
    budget: Budget
    incomplete: int | None = None
    stalled_sweeps: int = 0


class Acceptor:
    """The connections of one server, accepted from any number of listeners."""

    def __init__(
        self,
        calls: Calls,
        accounts: Accounts,
        *,
        certificates: NodeCertificates,
        handover_socket: Path | None,
        clock: Clock,
        rng: Random,
    ) -> None:
        self.set_certificates(certificates)
        self._handover_socket = handover_socket  # None if this manager does not run etcd
        self._calls = calls
        self._clock = clock
        self._rng = rng
        self._handshakes: dict[TlsSession, float] = {}  # start times, oldest first
        self._clients: dict[TlsSession, _Client] = {}  # handshake completed
        self._anonymous: dict[TlsSession, None] = {}  # oldest first
        self._fd_limit = DescriptorLimit.from_rlimit()
        self._accounts = accounts
        self._handshake_ended = asyncio.Event()

    def set_certificates(self, certificates: NodeCertificates) -> None:
        """Use these certificates and their root CA for new connections."""
        self._certificates = certificates
        self.remote_tls, self.local_tls = remote_context(certificates), local_context(certificates)

    async def run(self, listener: socket.socket, kind: ListenerKind) -> None:
        """Accept connections from a listening socket until cancelled."""
        backoff = Backoff(0.05, 2.0, self._rng)
        while True:
            await wait_readable(listener.fileno())
            await self._wait_for_slot()
            try:
                await self._start_sessions(self._accept(listener), kind)
                backoff.reset()
            except (BlockingIOError, ConnectionAbortedError):
                pass  # the client has already disconnected
            except OSError as error:  # out of descriptors
                delay = backoff.next()
                log.warning(
                    "cannot accept a connection", extra=fields(reason=error, retry_seconds=delay)
                )
                await self._clock.sleep(delay)

    async def sweep(self) -> None:
        """Close expired and unresponsive connections until cancelled.

        This polls instead of setting timers, because the wall clock can jump and the host can be
        suspended.
        """
        while True:
            now = self._clock.now()
            self._accounts.refresh()
            for session, client in list(self._clients.items()):
                self._check(session, client, now)
            await sleep_aligned(self._clock, _SWEEP_SECONDS)

    async def close(self, grace_seconds: float) -> None:
        """Close all connections after a grace period for their calls. Cancel `run` first."""
        for session in list(self._handshakes):
            session.drop("the server is stopping")
        for session in list(self._clients):
            session.go_away()
        try:
            await self._calls.close(grace_seconds)
        finally:
            for session in list(self._clients):
                session.close()

    # SessionOwner interface.

    def on_connected(self, session: TlsSession) -> None:
        self._handshakes[session] = self._clock.monotonic()
        asyncio.get_running_loop().call_later(HANDSHAKE_TIMEOUT_SECONDS, self._time_out, session)

    def on_established(self, session: TlsSession) -> None:
        peer = session.peer(self._clock.now())
        account = self._accounts.for_peer(peer)
        try:
            account.open_connection()
        except ResourceExhaustedError as error:
            # Rejected before its first call, a gRPC client would reconnect forever and report
            # nothing. Until that call, the limits for handshakes apply to the connection.
            reject = partial(_reject_call, str(error))
            session.serve(reject, reject, peer, account)
            return
        self._end_handshake(session)
        session.serve(partial(self._calls.start, peer, account), self._calls.run, peer, account)
        self._clients[session] = _Client(peer, account, account.budget)
        if peer.is_anonymous:
            self._anonymous[session] = None
            if len(self._anonymous) > min(
                MAX_ANONYMOUS_CLIENTS, self._fd_limit.max_unauthenticated
            ):
                next(iter(self._anonymous)).drop("too many anonymous clients")

    def on_etcd_preface(self, session: TlsSession) -> None:
        try:
            if self._handover_socket is None:
                raise FileNotFoundError("this manager does not run etcd")
            send_connection(
                session.transport.get_extra_info("socket").fileno(), self._handover_socket
            )
        except OSError as error:
            log.debug("cannot hand a connection to the etcd process", extra=fields(reason=error))
        session.detach()

    def on_closed(self, session: TlsSession) -> None:
        self._end_handshake(session)
        self._anonymous.pop(session, None)
        if client := self._clients.pop(session, None):
            client.account.close_connection()

    def _check(self, session: TlsSession, client: _Client, now: float) -> None:
        # The kernel reports when a local client exits. A silent one may only be suspended.
        if not client.peer.local:
            session.idle_sweeps += 1
        incomplete = session.incomplete
        is_stalled = incomplete is not None and incomplete == client.incomplete
        client.stalled_sweeps = client.stalled_sweeps + 1 if is_stalled else 0
        client.incomplete = incomplete
        if client.peer.certificate_expiry < now:
            session.drop("the client's certificate has expired")
        elif client.stalled_sweeps >= _SWEEPS_TO_REJECT:
            session.reject(f"headers were still incomplete after {REQUEST_TIMEOUT_SECONDS} seconds")
        elif session.idle_sweeps == _SWEEPS_TO_PING:
            session.ping()
        elif session.idle_sweeps == _SWEEPS_TO_CLOSE:
            session.drop("ping timed out")
        elif client.budget is not client.account.budget:
            client.budget = client.account.budget
            session.set_limits(client.budget.http2)
            if client.account.is_over_budget:
                session.reject("the node exceeds the limits of its new role")

    def _end_handshake(self, session: TlsSession) -> None:
        self._handshakes.pop(session, None)
        self._handshake_ended.set()

    def _accept(self, listener: socket.socket) -> list[socket.socket]:
        """Accept a batch of clients. One at a time, each would take three loop iterations."""
        clients = [listener.accept()[0]]
        limit = min(_MAX_ACCEPT_BATCH, self._free_slots)
        # On an error, either the backlog is empty or the next accept reports the problem.
        with contextlib.suppress(OSError):
            while len(clients) < limit and self._fd_limit.allows(clients[-1].fileno()):
                clients.append(listener.accept()[0])
        return clients

    async def _start_sessions(self, clients: list[socket.socket], kind: ListenerKind) -> None:
        async def start_next() -> None:
            await self._start_session(clients.pop(0), kind)

        try:
            errors = await asyncio.gather(*(start_next() for _ in clients), return_exceptions=True)
        finally:
            for client in clients:  # not started because the server is stopping
                client.close()
        for error in errors:
            if error is not None:
                raise error

    async def _start_session(self, client: socket.socket, kind: ListenerKind) -> None:
        loop = asyncio.get_running_loop()
        local = kind is not ListenerKind.REMOTE
        if kind is not ListenerKind.CONTROL and not self._fd_limit.allows(client.fileno()):
            client.close()
            if self._anonymous:
                next(iter(self._anonymous)).drop("evicted to free a file descriptor")
            raise OSError(
                errno.EMFILE,
                f"too many connections for {self._fd_limit.descriptors} open files (ulimit -n)",
            )
        try:
            user = await lookup_peer(client) if kind is ListenerKind.USERS else None
            context = self._choose_local_tls() if local else self.remote_tls
            session = TlsSession(context, self, local=local, user=user)
            if not local:
                client.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
            await loop.connect_accepted_socket(lambda: session, client)
        except BaseException:
            client.close()
            raise

    def _choose_local_tls(self) -> ssl.SSLContext:
        """Prefer the node's certificate, which a client can verify against the root CA."""
        if self._certificates.validity_error(self._clock.now()):
            return timeless_context(self._certificates)
        return self.local_tls

    def _time_out(self, session: TlsSession) -> None:
        if session in self._handshakes:
            session.drop("handshake timed out")

    @property
    def _free_slots(self) -> int:
        return min(MAX_HANDSHAKES, self._fd_limit.max_unauthenticated) - len(self._handshakes)

    async def _wait_for_slot(self) -> None:
        while self._free_slots <= 0:
            oldest, started_at = next(iter(self._handshakes.items()))
            remaining = started_at + _EVICT_AFTER_SECONDS - self._clock.monotonic()
            if remaining <= 0:
                oldest.drop("too many concurrent handshakes")
                continue
            self._handshake_ended.clear()
            with contextlib.suppress(TimeoutError):
                async with time_limit(remaining):
                    await self._handshake_ended.wait()


def _reject_call(reason: str, *_call: object) -> None:
    raise ProtocolError(reason, ENHANCE_YOUR_CALM)

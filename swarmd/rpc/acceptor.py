"""Accepts the clients of TLS ports, and closes the connections that may not stay.

Clients that are silent, slow or send garbage cost little: at most `MOST_HANDSHAKES` are under way
at once, each for `HANDSHAKE_SECONDS`; when all places are taken, the longest under way makes room.
So does the oldest of those that showed no certificate, where there are too many of them (room);
each may send little, and together they have a ration of the loop's time.

A connection ends with the certificate that it was opened with, or when a ping goes unanswered.
"""

import asyncio
import contextlib
import errno
import socket
import ssl
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from random import Random
from typing import Final

from swarmd.backoff import Backoff
from swarmd.clock import Clock, time_limit, wait_readable
from swarmd.errors import ResourceExhaustedError
from swarmd.logs import fields, get_logger
from swarmd.rpc.budgets import Account, Accounts, Budget
from swarmd.rpc.calls import REQUEST_TIMEOUT_SECONDS, Calls
from swarmd.rpc.etcd_handover import send_connection
from swarmd.rpc.limits import DescriptorLimit
from swarmd.rpc.tls_session import TlsSession
from swarmd.security.identity import Peer

log = get_logger(__name__)

MAX_HANDSHAKES: Final = 256
MAX_ANONYMOUS_CLIENTS: Final = 512  # nodes that join are some for a moment
HANDSHAKE_TIMEOUT_SECONDS: Final = 10.0
_ACCEPTS_A_TURN: Final = 32
_SWEEP_SECONDS: Final = 1.0
# Silence is counted in sweeps, so that a loop that stood still holds that against no client.
_SWEEPS_TO_PING: Final = 30
_SWEEPS_TO_CLOSE: Final = 50
_PATIENCE_SECONDS: Final = 1.0  # a sound client needs far less, even when the loop is busy


@dataclass(slots=True)
class _Client:
    """An established connection, and its state at the last sweep."""

    peer: Peer
    account: Account
    budget: Budget
    incomplete: int | None = None
    stalled_sweeps: int = 0


class Acceptor:
    """Runs any number of TLS ports, whose clients make `calls`.

    `remote` and `local` are the TLS contexts of new connections; replace them at any time.
    """

    def __init__(
        self,
        calls: Calls,
        accounts: Accounts,
        *,
        remote_tls: ssl.SSLContext,
        local_tls: ssl.SSLContext,
        handover_socket: Path | None,
        clock: Clock,
        rng: Random,
    ) -> None:
        self.remote_tls, self.local_tls = remote_tls, local_tls
        self._door = handover_socket  # of the etcd worker, where there is one
        self._calls = calls
        self._clock = clock
        self._random = rng
        self._handshakes: dict[TlsSession, float] = {}  # when each began; the oldest first
        self._clients: dict[TlsSession, _Client] = {}  # past their handshake
        self._strangers: dict[TlsSession, None] = {}  # the oldest first
        self._room = DescriptorLimit.from_rlimit()
        self._accounts = accounts
        self._settled = asyncio.Event()

    async def run(self, listener: socket.socket, *, local: bool) -> None:
        """Take the clients of one bound, listening socket until cancelled."""
        backoff = Backoff(0.05, 2.0, self._random)
        while True:
            await wait_readable(listener.fileno())
            await self._wait_for_room()
            try:
                await self._begin_all(self._accept(listener), local=local)
                backoff.reset()
            except (BlockingIOError, ConnectionAbortedError):
                pass  # the client is gone already
            except OSError as error:  # out of descriptors
                delay = backoff.next()
                log.warning(
                    "cannot accept a connection", extra=fields(reason=error, retry_seconds=delay)
                )
                await self._clock.sleep(delay)

    async def sweep(self) -> None:
        """Close connections whose certificate has ended or whose client is gone, until cancelled.

        It looks at the wall clock again and again: that may jump, and a host may sleep.
        """
        while True:
            now = self._clock.now()
            self._accounts.refresh()
            for session, client in list(self._clients.items()):
                self._check(session, client, now)
            await self._clock.sleep(_SWEEP_SECONDS)

    async def close(self, grace_seconds: float) -> None:
        """End every connection, once its calls had this long; no `run` may be under way."""
        for session in list(self._handshakes):
            session.drop("the server stops")
        for session in self._clients:
            session.go_away()
        try:
            await self._calls.close(grace_seconds)
        finally:
            for session in list(self._clients):
                session.close()

    # What a session tells.

    def on_connected(self, session: TlsSession) -> None:
        self._handshakes[session] = self._clock.monotonic()
        asyncio.get_running_loop().call_later(HANDSHAKE_TIMEOUT_SECONDS, self._time_out, session)

    def on_established(self, session: TlsSession) -> None:
        self._end_handshake(session)
        peer = session.peer(self._clock.now())
        account = self._accounts.for_peer(peer)
        session.serve(partial(self._calls.start, peer, account), account)
        try:
            account.open_connection()
        except ResourceExhaustedError as error:
            session.reject(str(error))
            return
        self._clients[session] = _Client(peer, account, account.budget)
        if peer.is_anonymous:
            self._strangers[session] = None
            if len(self._strangers) > min(MAX_ANONYMOUS_CLIENTS, self._room.max_unauthenticated):
                next(iter(self._strangers)).drop("there are too many without a certificate")

    def on_etcd_preface(self, session: TlsSession) -> None:
        try:
            if self._door is None:
                raise FileNotFoundError("this manager keeps the store alone")
            send_connection(session.transport.get_extra_info("socket").fileno(), self._door)
        except OSError as error:
            log.debug("cannot hand a connection to the etcd worker", extra=fields(reason=error))
        session.detach()

    def on_closed(self, session: TlsSession) -> None:
        self._end_handshake(session)
        self._strangers.pop(session, None)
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
        elif client.stalled_sweeps >= REQUEST_TIMEOUT_SECONDS:
            session.reject(f"headers were still incomplete after {REQUEST_TIMEOUT_SECONDS} seconds")
        elif session.idle_sweeps == _SWEEPS_TO_PING:
            session.ping()
        elif session.idle_sweeps == _SWEEPS_TO_CLOSE:
            session.drop("the client does not answer a ping")
        elif client.budget is not client.account.budget:
            client.budget = client.account.budget
            session.set_limits(client.budget.http2)
            if client.account.is_over_budget:
                session.reject("the node exceeds the limits of its new role")

    def _end_handshake(self, session: TlsSession) -> None:
        self._handshakes.pop(session, None)
        self._settled.set()

    def _accept(self, listener: socket.socket) -> list[socket.socket]:
        """The next client and some behind it: alone, each would cost three turns of the loop."""
        clients = [listener.accept()[0]]
        most = min(_ACCEPTS_A_TURN, self._free_places)
        with contextlib.suppress(
            OSError
        ):  # nobody else waits, or the next round says what is wrong
            while len(clients) < most and self._room.allows(clients[-1].fileno()):
                clients.append(listener.accept()[0])
        return clients

    async def _begin_all(self, clients: list[socket.socket], *, local: bool) -> None:
        async def begin_next() -> None:
            await self._begin(clients.pop(0), local=local)

        try:
            errors = await asyncio.gather(*(begin_next() for _ in clients), return_exceptions=True)
        finally:
            for client in clients:  # left over where the server stops just now
                client.close()
        for error in errors:
            if error is not None:
                raise error

    async def _begin(self, client: socket.socket, *, local: bool) -> None:
        loop = asyncio.get_running_loop()
        if not local and not self._room.allows(client.fileno()):
            client.close()
            if self._strangers:
                next(iter(self._strangers)).drop("closed to make room for others")
            raise OSError(
                errno.EMFILE,
                f"no room for connections with {self._room.descriptors} open files (ulimit -n)",
            )
        session = TlsSession(self.local_tls if local else self.remote_tls, self, local=local)
        try:
            if not local:
                client.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
            await loop.connect_accepted_socket(lambda: session, client)
        except BaseException:
            client.close()
            raise

    def _time_out(self, session: TlsSession) -> None:
        if session in self._handshakes:
            session.drop("no handshake in time")

    @property
    def _free_places(self) -> int:
        return min(MAX_HANDSHAKES, self._room.max_unauthenticated) - len(self._handshakes)

    async def _wait_for_room(self) -> None:
        while self._free_places <= 0:
            oldest, since = next(iter(self._handshakes.items()))
            patience = since + _PATIENCE_SECONDS - self._clock.monotonic()
            if patience <= 0:
                oldest.drop("others wait")
                continue
            self._settled.clear()
            with contextlib.suppress(TimeoutError):
                async with time_limit(patience):
                    await self._settled.wait()

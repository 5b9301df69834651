"""The TLS layer between a client's socket and its HTTP/2 connection.

TLS is optional on the control socket, because file permissions authenticate its clients. Those that
connect through SSH use none, and neither do the clients of `json_calls`.
"""

import asyncio
import contextlib
import ssl
import time
from collections.abc import Callable
from typing import Final, Protocol

from swarmd.common.logs import fields, get_logger
from swarmd.rpc import json_calls
from swarmd.rpc.budgets import Account
from swarmd.rpc.calls import Call
from swarmd.rpc.etcd_handover import PREFACE
from swarmd.rpc.http2.connection import Connection, Limits
from swarmd.rpc.http2.frames import ENHANCE_YOUR_CALM, ProtocolError
from swarmd.rpc.http2.stream import Headers, Stream
from swarmd.rpc.sockets import peer_user, unmap_ipv4
from swarmd.security.identity import Peer, UnixAccount
from swarmd.security.tls import get_peer_expiry, get_peer_identity

log = get_logger(__name__)

# All connections share this buffer. Its contents are consumed before the event loop continues.
_BUFFER: Final = memoryview(bytearray(256 * 1024))
_MAX_RECORD_BYTES: Final = 16 * 1024  # the plaintext limit of a TLS record
_MAX_HANDSHAKE_BYTES: Final = 64 * 1024  # ample for a handshake with a client certificate
_HTTP2_PREFACE: Final = b"PRI * HTTP/2.0\r\n"  # identifies a plaintext client
_LINGER_SECONDS: Final = 5.0  # how long a closing connection waits for the client to read


class SessionOwner(Protocol):
    """Callbacks for a session's lifecycle."""

    def on_connected(self, session: "TlsSession") -> None:
        """Handle a new connection, before its handshake."""

    def on_established(self, session: "TlsSession") -> None:
        """Handle a completed handshake. This must call `session.serve`."""

    def on_etcd_preface(self, session: "TlsSession") -> None:
        """Handle a client that sent the etcd preface instead of starting TLS."""

    def on_closed(self, session: "TlsSession") -> None:
        """Handle the end of the connection, which can happen in any state."""


class TlsSession(asyncio.BufferedProtocol):
    """The asyncio protocol for one accepted connection."""

    transport: asyncio.Transport
    _account: Account

    def __init__(
        self,
        context: ssl.SSLContext,
        owner: SessionOwner,
        *,
        local: bool,
        user: UnixAccount | None = None,
    ) -> None:
        self._incoming, self._outgoing = ssl.MemoryBIO(), ssl.MemoryBIO()
        self._tls: ssl.SSLObject | _NoTls
        self._tls = context.wrap_bio(self._incoming, self._outgoing, server_side=True)
        self._owner = owner
        self._local = local
        self._user = user
        self._handshake_bytes = 0
        self._closed = False
        self._is_json = False
        self._protocol: Connection | json_calls.JsonConnection | None = None
        self._linger: asyncio.TimerHandle | None = None
        self.idle_sweeps = 0
        """Incremented by the owner and reset whenever data arrives."""
        self.remote_addr = self._server_host = ""

    def peer(self, now: float) -> Peer:
        """Return the authenticated peer. Call this only after the handshake."""
        if self._user is not None:
            return Peer(None, "", local=True, user=self._user.user, account=self._user)
        user = peer_user(self.transport.get_extra_info("socket")) if self._local else ""
        if isinstance(self._tls, _NoTls):
            return Peer(None, self.remote_addr, self._local, user=user)
        identity, expiry = get_peer_identity(self._tls, now), get_peer_expiry(self._tls)
        return Peer(identity, self.remote_addr, self._local, self._server_host, expiry, user)

    def serve(
        self,
        accept: Callable[[Stream, Headers], None],
        run: Callable[[Call], None],
        peer: Peer,
        account: Account,
    ) -> None:
        """Pass gRPC streams to `accept`, or JSON calls to `run`, once `on_established` returns."""
        self._account = account
        self._protocol = (
            json_calls.JsonConnection(self._send, run, peer, account)
            if self._is_json
            else Connection(self._send, accept, account.budget.http2)
        )

    @property
    def incomplete(self) -> int | None:
        """See `Connection.incomplete`."""
        return None if self._protocol is None else self._protocol.incomplete

    def set_limits(self, limits: Limits) -> None:
        if self._protocol is not None:
            self._protocol.set_limits(limits)

    def reject(self, reason: str) -> None:
        """Close the connection because of a limit, and send the reason to the client."""
        if self._protocol is not None:
            self._protocol.go_away(ENHANCE_YOUR_CALM, reason)
        self.drop(reason)

    def ping(self) -> None:
        if self._protocol is not None:
            self._protocol.ping()

    def go_away(self) -> None:
        """Refuse new calls, or close the connection if it has had none.

        grpcio can miss a GOAWAY that arrives while it sets up a connection. It then retries its
        call on that connection in a busy loop, until the call's deadline if there is one.
        """
        if self._protocol is not None and self._protocol.is_used:
            self._protocol.go_away()
        else:
            self.close()

    def close(self) -> None:
        """Close the connection and cancel its calls. Buffered output is still sent."""
        if self._closed:
            return
        with contextlib.suppress(ssl.SSLError):  # do not wait for the peer's close_notify
            self._tls.unwrap()
        self._flush()
        self.transport.close()
        self._linger = asyncio.get_running_loop().call_later(_LINGER_SECONDS, self.transport.abort)
        self._finalize()

    def drop(self, reason: str) -> None:
        """Close the connection and log the reason at debug level."""
        event = "handshake failed" if self._protocol is None else "closed a connection"
        log.debug(event, extra=fields(client=self.remote_addr, reason=reason))
        self.close()

    def detach(self) -> None:
        """Close this descriptor without sending anything, after handing the connection over."""
        self.transport.abort()
        self._finalize()

    # asyncio.BufferedProtocol interface.

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        assert isinstance(transport, asyncio.Transport)
        self.transport = transport
        address = transport.get_extra_info("peername")
        if isinstance(address, tuple):
            self.remote_addr = f"{unmap_ipv4(address[0])}:{address[1]}"
        server_address = transport.get_extra_info("sockname")
        self._server_host = (
            unmap_ipv4(server_address[0]) if isinstance(server_address, tuple) else ""
        )
        self._owner.on_connected(self)

    def get_buffer(self, sizehint: int) -> memoryview:  # noqa: ARG002
        return (
            _BUFFER[:_MAX_RECORD_BYTES]
            if self._protocol is None or self._is_throttled()
            else _BUFFER
        )

    def buffer_updated(self, nbytes: int) -> None:
        self.idle_sweeps = 0
        self._incoming.write(_BUFFER[:nbytes])
        if self._protocol is not None:
            self._process_input()
        elif not self._handshake_bytes and bytes(_BUFFER[:nbytes]) == PREFACE:
            self._owner.on_etcd_preface(self)
        else:
            start = bytes(_BUFFER[:nbytes]) if self._local and not self._handshake_bytes else b""
            self._is_json = start.startswith(json_calls.PREFACE)
            if self._is_json or start.startswith(_HTTP2_PREFACE):
                self._tls = _NoTls(self._incoming, self._outgoing)
            self._handshake(nbytes)

    def pause_writing(self) -> None:
        if self._protocol is not None:
            self._protocol.pause()

    def resume_writing(self) -> None:
        if self._protocol is not None:
            self._protocol.resume()

    def connection_lost(self, exc: Exception | None) -> None:  # noqa: ARG002
        if self._linger is not None:
            self._linger.cancel()
        self._finalize()

    def _finalize(self) -> None:
        self._closed = True
        protocol, self._protocol = self._protocol, None
        if protocol is not None:
            protocol.close()
        self._owner.on_closed(self)

    def _handshake(self, nbytes: int) -> None:
        self._handshake_bytes += nbytes
        if self._handshake_bytes > _MAX_HANDSHAKE_BYTES:
            self.drop("the handshake is too large")
            return
        try:
            self._tls.do_handshake()
        except ssl.SSLWantReadError:
            self._flush()
        except ssl.SSLError as error:
            self._flush()  # send the TLS alert to the client
            self.drop(error.reason or str(error))
        else:
            self._owner.on_established(self)
            self._process_input()

    def _is_throttled(self) -> bool:
        bucket = self._account.parse_seconds
        return bucket is not None and bucket.tokens <= 0

    def _process_input(self) -> None:
        """Process the input, or queue it once the client has used its share of time."""
        while not self._closed:
            if self._is_throttled():
                self.transport.pause_reading()
                self._account.pool.work_queue.add(self._receive_deferred)
                return
            self._receive()
            if not self._incoming.pending:
                return

    def _receive_deferred(self) -> None:
        if not self._closed:
            self.transport.resume_reading()
            self._receive()
            if self._incoming.pending:
                self._process_input()

    def _receive(self) -> None:
        assert self._protocol is not None
        started = time.monotonic()
        plaintext, is_last = self._decrypt()
        try:
            self._protocol.receive(plaintext)
        except ProtocolError as error:
            if error.code == ENHANCE_YOUR_CALM:
                self._account.warn(str(error))
            self.drop(str(error))
        if is_last:
            self.close()
        if self._account.parse_seconds is not None:
            self._account.parse_seconds.spend(time.monotonic() - started)

    def _decrypt(self) -> tuple[bytes, bool]:
        """Return about one full record of plaintext, and whether the TLS session has ended."""
        parts, size, is_last = [], 0, False
        try:
            while self._incoming.pending and size < _MAX_RECORD_BYTES and not is_last:
                parts.append(self._tls.read(_MAX_RECORD_BYTES))
                size += len(parts[-1])
                is_last = not parts[-1]
        except ssl.SSLError as error:
            is_last = not isinstance(error, ssl.SSLWantReadError)
        return b"".join(parts), is_last

    def _send(self, data: bytes) -> None:
        if self.transport.is_closing():
            return
        try:
            while data:
                data = data[self._tls.write(data) :]
        except ssl.SSLError:  # an invalid record from the client ended the session
            self.transport.abort()
        self._flush()

    def _flush(self) -> None:
        if self._outgoing.pending and not self.transport.is_closing():
            self.transport.write(self._outgoing.read())


class _NoTls:
    """A pass-through replacement for SSLObject on plaintext connections."""

    def __init__(self, incoming: ssl.MemoryBIO, outgoing: ssl.MemoryBIO) -> None:
        self.read, self.write = incoming.read, outgoing.write

    def do_handshake(self) -> None: ...

    def unwrap(self) -> None: ...

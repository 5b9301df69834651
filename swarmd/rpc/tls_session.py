"""One client's socket: the TLS handshake, then plain bytes to and from its HTTP/2 connection.

A client of the control socket may leave TLS out: permission to open the file is all the proof that
there is, either way. swarmctl 0.2.0 connects like this.
"""

import asyncio
import contextlib
import ssl
import time
from collections.abc import Callable
from typing import Final, Protocol

from swarmd.logs import fields, get_logger
from swarmd.rpc.budgets import Account
from swarmd.rpc.etcd_handover import PREFACE
from swarmd.rpc.http2.connection import Connection, Limits
from swarmd.rpc.http2.frames import ENHANCE_YOUR_CALM, ProtocolError
from swarmd.rpc.http2.stream import Headers, Stream
from swarmd.rpc.sockets import unmap_ipv4
from swarmd.security.identity import Peer
from swarmd.security.tls import get_peer_expiry, get_peer_identity

log = get_logger(__name__)

# One buffer for all connections: what is read into it is used before the loop runs on.
_BUFFER: Final = memoryview(bytearray(256 * 1024))
_RECORD: Final = 16 * 1024  # the most that TLS puts into one
_HELLO_LIMIT: Final = 64 * 1024  # more than any handshake with a client's certificate takes
_HTTP2: Final = b"PRI * HTTP/2.0\r\n"  # begins it, where no TLS is around it
_LINGER_SECONDS: Final = 5.0  # for a client that does not read what was written before the close


class SessionOwner(Protocol):
    """What a session tells its port."""

    def on_connected(self, session: "TlsSession") -> None:
        """The handshake may begin."""

    def on_established(self, session: "TlsSession") -> None:
        """The handshake is done: the session waits for `serve`."""

    def on_etcd_preface(self, session: "TlsSession") -> None:
        """The client spoke hand_over's preface in the place of TLS."""

    def on_closed(self, session: "TlsSession") -> None:
        """The connection is over, whatever came before."""


class TlsSession(asyncio.BufferedProtocol):
    """The client's side of one connection."""

    transport: asyncio.Transport
    _account: Account

    def __init__(self, context: ssl.SSLContext, owner: SessionOwner, *, local: bool) -> None:
        self._incoming, self._outgoing = ssl.MemoryBIO(), ssl.MemoryBIO()
        self._tls: ssl.SSLObject | _NoTls
        self._tls = context.wrap_bio(self._incoming, self._outgoing, server_side=True)
        self._owner = owner
        self._local = local
        self._handshake_bytes = 0
        self._closed = False
        self._http2: Connection | None = None
        self._linger: asyncio.TimerHandle | None = None
        self.idle_sweeps = 0
        """Counted up by the owner, and reset by anything that the client sends."""
        self.remote_addr = self._reached_host = ""

    def peer(self, now: float) -> Peer:
        """What the client proved; to be asked after the handshake only."""
        if isinstance(self._tls, _NoTls):
            return Peer(None, self.remote_addr, self._local)
        shown = get_peer_identity(self._tls, now)
        return Peer(
            shown, self.remote_addr, self._local, self._reached_host, get_peer_expiry(self._tls)
        )

    def serve(self, accept: Callable[[Stream, Headers], None], account: Account) -> None:
        """Start HTTP/2. Input is processed once the owner's `established` returns."""
        self._account = account
        self._http2 = Connection(self._send, accept, account.budget.http2)

    @property
    def incomplete(self) -> int | None:
        """See `Connection.incomplete`."""
        return None if self._http2 is None else self._http2.incomplete

    def set_limits(self, limits: Limits) -> None:
        if self._http2 is not None:
            self._http2.set_limits(limits)

    def reject(self, reason: str) -> None:
        """Close the connection because of a limit, and send the reason to the client."""
        if self._http2 is not None:
            self._http2.go_away(ENHANCE_YOUR_CALM, reason)
        self.drop(reason)

    def ping(self) -> None:
        if self._http2 is not None:
            self._http2.ping()

    def go_away(self) -> None:
        if self._http2 is not None:
            self._http2.go_away()

    def close(self) -> None:
        """End the connection and its calls; what was written before still goes out."""
        if self._closed:
            return
        with contextlib.suppress(ssl.SSLError):  # it wants an answer, which nobody waits for
            self._tls.unwrap()
        self._flush()
        self.transport.close()
        self._linger = asyncio.get_running_loop().call_later(_LINGER_SECONDS, self.transport.abort)
        self._end()

    def drop(self, reason: str) -> None:
        """Close, and say why in the debug log."""
        event = "handshake failed" if self._http2 is None else "closed a connection"
        log.debug(event, extra=fields(client=self.remote_addr, reason=reason))
        self.close()

    def detach(self) -> None:
        """Close our end without a word: somebody else has the connection now."""
        self.transport.abort()
        self._end()

    # What the event loop calls.

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        assert isinstance(transport, asyncio.Transport)
        self.transport = transport
        address = transport.get_extra_info("peername")
        if isinstance(address, tuple):
            self.remote_addr = f"{unmap_ipv4(address[0])}:{address[1]}"
        own = transport.get_extra_info("sockname")
        self._reached_host = unmap_ipv4(own[0]) if isinstance(own, tuple) else ""
        self._owner.on_connected(self)

    def get_buffer(self, sizehint: int) -> memoryview:  # noqa: ARG002
        return _BUFFER[:_RECORD] if self._http2 is None or self._is_throttled() else _BUFFER

    def buffer_updated(self, nbytes: int) -> None:
        self.idle_sweeps = 0
        self._incoming.write(_BUFFER[:nbytes])
        if self._http2 is not None:
            self._arrived()
        elif not self._handshake_bytes and bytes(_BUFFER[:nbytes]) == PREFACE:
            self._owner.on_etcd_preface(self)
        else:
            if self._local and bytes(_BUFFER[:nbytes]).startswith(_HTTP2):
                self._tls = _NoTls(self._incoming, self._outgoing)
            self._handshake(nbytes)

    def pause_writing(self) -> None:
        if self._http2 is not None:
            self._http2.pause()

    def resume_writing(self) -> None:
        if self._http2 is not None:
            self._http2.resume()

    def connection_lost(self, exc: Exception | None) -> None:  # noqa: ARG002
        if self._linger is not None:
            self._linger.cancel()
        self._end()

    def _end(self) -> None:
        self._closed = True
        http2, self._http2 = self._http2, None
        if http2 is not None:
            http2.close()
        self._owner.on_closed(self)

    def _handshake(self, nbytes: int) -> None:
        self._handshake_bytes += nbytes
        if self._handshake_bytes > _HELLO_LIMIT:
            self.drop("its handshake is too long")
            return
        try:
            self._tls.do_handshake()
        except ssl.SSLWantReadError:
            self._flush()
        except ssl.SSLError as error:
            self._flush()  # the alert says to the client what this says to the log
            self.drop(error.reason or str(error))
        else:
            self._owner.on_established(self)
            self._arrived()

    def _is_throttled(self) -> bool:
        bucket = self._account.parse_seconds
        return bucket is not None and bucket.tokens <= 0

    def _arrived(self) -> None:
        """Process the input, or queue it once the client has used its share of time."""
        while not self._closed:
            if self._is_throttled():
                self.transport.pause_reading()
                self._account.pool.work_queue.add(self._receive_in_turn)
                return
            self._receive()
            if not self._incoming.pending:
                return

    def _receive_in_turn(self) -> None:
        if not self._closed:
            self.transport.resume_reading()
            self._receive()
            if self._incoming.pending:
                self._arrived()

    def _receive(self) -> None:
        assert self._http2 is not None
        started = time.monotonic()
        plain, is_last = self._decrypt()
        try:
            self._http2.receive(plain)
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
            while self._incoming.pending and size < _RECORD and not is_last:
                parts.append(self._tls.read(_RECORD))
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
        except ssl.SSLError:  # a bad record of the client's has ended the session
            self.transport.abort()
        self._flush()

    def _flush(self) -> None:
        if self._outgoing.pending and not self.transport.is_closing():
            self.transport.write(self._outgoing.read())


class _NoTls:
    """What a session asks of its TLS, of bytes that stay as they are."""

    def __init__(self, incoming: ssl.MemoryBIO, outgoing: ssl.MemoryBIO) -> None:
        self.read, self.write = incoming.read, outgoing.write

    def do_handshake(self) -> None: ...

    def unwrap(self) -> None: ...

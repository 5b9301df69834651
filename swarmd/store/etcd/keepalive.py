"""Send lease keepalives from a thread, so that a busy event loop does not lose leadership.

A suspended or dead process stops sending and does lose it. The TTL is counted from the time each
keepalive was sent, so the manager considers its lease expired before etcd does. Keepalives overlap,
so one that is delayed by a slow disk or a lost packet does not hold up the next.
"""

import threading
from collections.abc import Callable
from functools import partial
from pathlib import Path
from typing import Any, Final

import grpc

from swarmd.api.protos import etcd_pb2 as etcd
from swarmd.common.clock import Clock
from swarmd.common.logs import fields, get_logger
from swarmd.store.etcd.client import OPTIONS
from swarmd.system.escaping import grpc_target

log = get_logger(__name__)
_METHOD: Final = "/etcdserverpb.Lease/LeaseKeepAlive"
_KEEPALIVES_PER_TTL: Final = 10


class KeepaliveThread(threading.Thread):
    """A thread that renews a lease, and calls `on_expired` once if the lease may have expired."""

    def __init__(
        self,
        socket: Path,
        lease: int,
        *,
        ttl: int,
        granted_at: float,
        clock: Clock,
        on_expired: Callable[[], None],
    ) -> None:
        super().__init__(name="lease", daemon=True)
        self._target = grpc_target(socket.absolute())
        self._lease = lease
        self._ttl = ttl
        self._expires_at = granted_at + ttl
        self._is_revoked = False
        self._last_error = "etcd did not respond in time"
        self._clock = clock
        self._on_expired = on_expired
        self._lock = threading.Lock()
        self._stopped = threading.Event()

    @property
    def remaining(self) -> float:
        """Seconds until expiry. This uses only the clock, so it is correct after a suspension."""
        return 0.0 if self._is_revoked else self._expires_at - self._clock.monotonic()

    def stop(self) -> None:
        self._stopped.set()

    def run(self) -> None:
        request = etcd.LeaseKeepAliveRequest(ID=self._lease).SerializeToString()
        with grpc.insecure_channel(self._target, options=OPTIONS) as channel:
            # A stream with one request and one response is a unary call, which can run in the
            # background.
            keep_alive: Any = channel.unary_unary(_METHOD, None, None)
            while not self._stopped.is_set() and self.remaining > 0:
                record = partial(self._record, self._clock.monotonic())
                keep_alive.future(request, timeout=self._ttl).add_done_callback(record)
                self._stopped.wait(max(0.0, min(self._ttl / _KEEPALIVES_PER_TTL, self.remaining)))
            if not self._stopped.is_set():
                self._is_revoked = True  # a late response must not revive it
                log.warning("cannot renew the leader lease", extra=fields(reason=self._last_error))
                self._on_expired()

    def _record(self, sent_at: float, call: Any) -> None:
        if call.code() is not grpc.StatusCode.OK:
            self._last_error = call.details()
        elif etcd.LeaseKeepAliveResponse.FromString(call.result()).TTL <= 0:
            self._last_error, self._is_revoked = "it has expired or was revoked", True
        else:
            with self._lock:
                self._expires_at = max(self._expires_at, sent_at + self._ttl)

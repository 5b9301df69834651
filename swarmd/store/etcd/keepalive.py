"""Send lease keepalives from a thread, so that a busy event loop does not lose leadership.

A suspended or dead process stops sending and does lose it. The TTL is counted from the time each
keepalive was sent, so the manager considers its lease expired before etcd does.
"""

import threading
from collections.abc import Callable
from pathlib import Path
from typing import Final

import grpc

from swarmd.api.protos import etcd_pb2 as etcd
from swarmd.api.protos import etcd_pb2_grpc as services
from swarmd.clock import Clock
from swarmd.logs import fields, get_logger
from swarmd.store.etcd.client import OPTIONS
from swarmd.system.escaping import grpc_target

log = get_logger(__name__)
_KEEPALIVES_PER_TTL: Final = 5
_TIMEOUTS_PER_TTL: Final = 3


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
        self._clock = clock
        self._on_expired = on_expired
        self._stopped = threading.Event()

    @property
    def remaining(self) -> float:
        """Seconds until expiry. This uses only the clock, so it is correct after a suspension."""
        return self._expires_at - self._clock.monotonic()

    def stop(self) -> None:
        self._stopped.set()

    def run(self) -> None:
        request = etcd.LeaseKeepAliveRequest(ID=self._lease)
        with grpc.insecure_channel(self._target, options=OPTIONS) as channel:
            stub = services.LeaseStub(channel)
            while not self._stopped.is_set() and self.remaining > 0:
                sent_at = self._clock.monotonic()
                ttl = self._keep_alive(stub, request)
                if ttl == 0:  # etcd reports that the lease has expired
                    self._expires_at = sent_at
                elif ttl is not None:
                    self._expires_at = sent_at + self._ttl
                self._stopped.wait(max(0.0, min(self._ttl / _KEEPALIVES_PER_TTL, self.remaining)))
        if not self._stopped.is_set():
            self._on_expired()

    def _keep_alive(
        self, stub: services.LeaseStub, request: etcd.LeaseKeepAliveRequest
    ) -> int | None:
        """Send one keepalive and return the TTL that etcd reports, or None on failure."""
        timeout = max(0.0, min(self._ttl / _TIMEOUTS_PER_TTL, self.remaining))
        try:
            for response in stub.LeaseKeepAlive(iter([request]), timeout=timeout):
                return response.TTL
        except grpc.RpcError as error:
            log.warning("etcd lease keepalive failed", extra=fields(reason=error.details()))
        return None

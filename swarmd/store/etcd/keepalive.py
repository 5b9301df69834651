"""Keepalives for a lease, sent from a thread: a busy event loop does not lose the leadership.

The thread stops with the process, so a stopped or dead manager does lose it. Time is counted from
before each keepalive was sent, so this manager gives the lease up before etcd does.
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
_SIGNS: Final = 5  # in the time of the lease
_PATIENCE: Final = 3  # that part of it may one answer take


class KeepaliveThread(threading.Thread):
    """Keeps a lease of `seconds` alive; calls `ended`, once, when it may be over."""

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
        self._seconds = ttl
        self._until = granted_at + ttl
        self._clock = clock
        self._ended = on_expired
        self._stopped = threading.Event()

    @property
    def remaining(self) -> float:
        """Seconds, by the clock alone: right also in a process that was stopped and woke up."""
        return self._until - self._clock.monotonic()

    def stop(self) -> None:
        self._stopped.set()

    def run(self) -> None:
        request = etcd.LeaseKeepAliveRequest(ID=self._lease)
        with grpc.insecure_channel(self._target, options=OPTIONS) as channel:
            stub = services.LeaseStub(channel)
            while not self._stopped.is_set() and self.remaining > 0:
                asked = self._clock.monotonic()
                answered = self._keep_alive(stub, request)
                if answered == 0:  # etcd says so itself: it is over
                    self._until = asked
                elif answered is not None:
                    self._until = asked + self._seconds
                self._stopped.wait(max(0.0, min(self._seconds / _SIGNS, self.remaining)))
        if not self._stopped.is_set():
            self._ended()

    def _keep_alive(
        self, stub: services.LeaseStub, request: etcd.LeaseKeepAliveRequest
    ) -> int | None:
        """The seconds left, by etcd's word; None where it gave none."""
        patience = max(0.0, min(self._seconds / _PATIENCE, self.remaining))
        try:
            for answer in stub.LeaseKeepAlive(iter([request]), timeout=patience):
                return answer.TTL
        except grpc.RpcError as error:
            log.warning(
                "etcd did not answer a lease keepalive", extra=fields(reason=error.details())
            )
        return None

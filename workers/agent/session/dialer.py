"""Dials managers with this node's certificates: those on disk, and each new set after it."""

import asyncio
from contextlib import AbstractAsyncContextManager
from pathlib import Path

from grpc import aio

from swarmd.clock import Clock
from swarmd.errors import CorruptStateError, UnauthenticatedError
from swarmd.logs import fields, get_logger
from swarmd.rpc.channel import dial_manager
from swarmd.rpc.tunnel import Tunnels
from swarmd.security.certificates import NodeCertificates
from swarmd.security.identity import MANAGER, WORKER
from swarmd.security.tls import manager_context
from swarmd.state.state_dir import StateDir, replace_file

log = get_logger(__name__)


class Dialer:
    """One for the whole agent. A channel keeps what it was dialled with; the next gets the new."""

    def __init__(self, state_dir: StateDir, clock: Clock) -> None:
        """Raises CorruptStateError where the files are not sound."""
        self._clock = clock
        self._state_dir = state_dir
        self._tunnels = Tunnels()
        self.certificates = NodeCertificates.load(state_dir)
        self.worker_reason = _read(state_dir.stays_worker)
        """Why this node stays a worker, though its certificate is a manager's; else empty."""

    @property
    def role(self) -> str:
        """This node's role; a manager's certificate alone does not make it a manager."""
        return WORKER if self.worker_reason else self.certificates.identity.role

    @property
    def expired(self) -> bool:
        return self.certificates.is_expired(self._clock.now())

    def certificate_expiry(self) -> float:
        """When the present certificate ends, in seconds since the epoch."""
        return self.certificates.not_after.timestamp()

    def dial(self, address: str) -> AbstractAsyncContextManager[aio.Channel]:
        """A channel to a manager; raises UnauthenticatedError when the certificate ran out."""
        if self.expired:
            end = f"{self.certificates.not_after:%Y-%m-%d %H:%M} UTC"
            way = (
                "its manager renews it, as soon as the managers have a quorum"
                if self.role == MANAGER
                else "start it with --join-addr and a valid --join-token, and it gets back in"
            )
            raise UnauthenticatedError(f"this node's certificate expired on {end}: {way}")
        certificates = self.certificates
        return self._tunnels.channel(
            address,
            lambda: dial_manager(address, certificates),
            lambda: manager_context(certificates.root_pem, certificates),
        )

    async def save(self, certificates: NodeCertificates, why_worker: str = "") -> None:
        """Put these on disk and use them; raises OSError.

        `why_worker` is given with a manager's, where this node stays a worker all the same.
        """
        await asyncio.to_thread(self._save, certificates, why_worker)
        self.certificates, self.worker_reason = certificates, why_worker

    async def reload(self) -> None:
        """Use the new files; a pair that does not match is ignored, as one file is half written."""
        try:
            self.certificates = await asyncio.to_thread(NodeCertificates.load, self._state_dir)
            self.worker_reason = _read(self._state_dir.stays_worker)
        except CorruptStateError as error:
            log.warning(
                "cannot load the new certificates: keeping the current ones",
                extra=fields(reason=error),
            )

    def _save(self, certificates: NodeCertificates, why_worker: str) -> None:
        """A crash in between leaves a worker: the next agent finds out whether it can be more."""
        mark = self._state_dir.stays_worker
        if why_worker:
            replace_file(mark, why_worker.encode())
        certificates.save(self._state_dir)
        if not why_worker:
            mark.unlink(missing_ok=True)


def _read(mark: Path) -> str:
    try:
        return mark.read_text()
    except FileNotFoundError:
        return ""

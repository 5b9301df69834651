"""Connect to managers with this node's current certificates."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import AbstractAsyncContextManager, asynccontextmanager
from pathlib import Path

from grpc import aio

from swarmd.common.clock import Clock
from swarmd.common.logs import fields, get_logger
from swarmd.errors import CorruptStateError, UnauthenticatedError
from swarmd.rpc.channel import dial_control, dial_manager
from swarmd.rpc.tunnel import Tunnels
from swarmd.security.certificates import NodeCertificates
from swarmd.security.identity import MANAGER, WORKER
from swarmd.security.tls import manager_context
from swarmd.state.state_dir import StateDir, remove_file, replace_file

log = get_logger(__name__)


class Dialer:
    """The agent's channel factory. New certificates apply only to channels opened afterwards."""

    def __init__(self, state_dir: StateDir, clock: Clock, control: Path | None = None) -> None:
        """Load the certificates. Raise CorruptStateError if they are invalid.

        `control` is the socket on which this node's manager listens, if it has one.
        """
        self._control = control
        self._clock = clock
        self._state_dir = state_dir
        self._tunnels = Tunnels()
        self.certificates = NodeCertificates.load(state_dir)
        self.worker_reason = _read_marker(state_dir.stays_worker)
        """The reason why this node remains a worker despite a manager certificate, if it does."""

    @property
    def role(self) -> str:
        """This node's role; a manager's certificate alone does not make it a manager."""
        return WORKER if self.worker_reason else self.certificates.identity.role

    @property
    def expired(self) -> bool:
        return self.certificates.is_expired(self._clock.now())

    @property
    def is_valid(self) -> bool:
        """Whether this host's time is within the certificate's validity period."""
        return self.certificates.is_valid(self._clock.now())

    def certificate_expiry(self) -> float:
        """Return the expiry of the current certificate as a Unix time."""
        return self.certificates.not_after.timestamp()

    def dial(self, address: str) -> AbstractAsyncContextManager[aio.Channel]:
        """Open a channel to a manager. Raise UnauthenticatedError if the certificate expired.

        If TLS cannot succeed at the current time, a manager node uses its own control socket.
        """
        problem = self.certificates.validity_error(self._clock.now())
        if problem and self._control is not None and self.role == MANAGER:
            return _dial_own_manager(self._control)
        if self.expired:
            expiry = f"{self.certificates.not_after:%Y-%m-%d %H:%M} UTC"
            raise UnauthenticatedError(
                f"this node's certificate expired on {expiry}: if this host's clock is correct,"
                " start it with --join-addr and a valid --join-token to rejoin"
            )
        certificates = self.certificates
        return self._tunnels.channel(
            address,
            lambda: dial_manager(address, certificates),
            lambda: manager_context(certificates.root_pem, certificates),
        )

    async def save(self, certificates: NodeCertificates, worker_reason: str = "") -> None:
        """Save the certificates and start using them. Raise OSError on failure.

        Pass `worker_reason` if the node must remain a worker despite a manager certificate.
        """
        await asyncio.to_thread(self._save, certificates, worker_reason)
        self.certificates, self.worker_reason = certificates, worker_reason

    async def reload(self) -> None:
        """Reload the certificates. Ignore a mismatched pair, which indicates a partial update."""
        try:
            self.certificates = await asyncio.to_thread(NodeCertificates.load, self._state_dir)
            self.worker_reason = _read_marker(self._state_dir.stays_worker)
        except CorruptStateError as error:
            log.warning(
                "cannot load the new certificates: keeping the current ones",
                extra=fields(reason=error),
            )

    def _save(self, certificates: NodeCertificates, worker_reason: str) -> None:
        """Write the files in an order that leaves a worker after a crash.

        The next agent then checks again whether the node can be a manager.
        """
        marker = self._state_dir.stays_worker
        if worker_reason:
            replace_file(marker, worker_reason.encode())
        certificates.save(self._state_dir)
        if not worker_reason:
            remove_file(marker)


@asynccontextmanager
async def _dial_own_manager(control: Path) -> AsyncIterator[aio.Channel]:
    async with await dial_control(control) as channel:
        yield channel


def _read_marker(marker: Path) -> str:
    try:
        return marker.read_text(errors="replace")
    except FileNotFoundError:
        return ""

"""Startup of a locked manager, which waits for the unlock key and rejects all other calls.

`swarmd unlock` sends the key over the control socket. Clients of that socket already have full
access, a wrong key is reported immediately, and the key is never written to disk. The node's key is
not readable yet, so the socket uses a temporary certificate, which clients do not verify. The
remote port stays closed.
"""

import asyncio
from pathlib import Path
from random import Random
from typing import Any

from swarmd.api.protos.autolock_pb2 import UnlockRequest, UnlockResponse
from swarmd.api.protos.autolock_pb2_grpc import AutolockServicer
from swarmd.common.clock import Clock
from swarmd.common.concurrency import first_of
from swarmd.common.logs import fields, get_logger
from swarmd.errors import FailedPreconditionError, PermissionDeniedError
from swarmd.ipc.messages import Locked, UnlockKey
from swarmd.ipc.parent_link import ParentLink
from swarmd.rpc.authorize import Authorizer
from swarmd.rpc.server import make_server
from swarmd.security import key_file, unlock_key
from swarmd.security.certificates import NodeCertificates, new_request
from swarmd.security.identity import MANAGER, Identity
from swarmd.security.key_file import LockedError
from swarmd.security.root_ca import MIN_EXPIRY_SECONDS, RootCA
from swarmd.state.state_dir import StateDir

log = get_logger(__name__)

_PLACEHOLDER_IDENTITY = Identity("locked", MANAGER, "locked")
_LOCKED_MESSAGE = "this manager is locked: unlock it with `swarmd unlock`"


class LockedServicer(AutolockServicer):
    """The Autolock servicer of a locked manager. It sets `unlocked` on receiving the right key."""

    def __init__(self, path: Path) -> None:
        self.unlocked = asyncio.Event()
        self._path = path

    async def Unlock(self, request: UnlockRequest, context: Any) -> UnlockResponse:
        """Decrypt the key file. Raises PermissionDeniedError for a wrong key."""
        key = unlock_key.parse(request.unlock_key)
        try:
            await asyncio.to_thread(key_file.unlock, self._path, key)
        except LockedError as error:
            log.warning("rejected a wrong unlock key")
            raise PermissionDeniedError("wrong unlock key") from error
        self.unlocked.set()
        return UnlockResponse()


class UnlockedServicer(AutolockServicer):
    """The Autolock servicer of a manager that is not locked."""

    async def Unlock(self, request: UnlockRequest, context: Any) -> UnlockResponse:
        raise FailedPreconditionError("this manager is not locked")


async def wait_unlocked(link: ParentLink, clock: Clock, rng: Random) -> None:
    """Wait for the unlock key, unless the key file is already readable."""
    path = StateDir(link.config.state_dir).node_key
    if not await asyncio.to_thread(key_file.is_encrypted, path):
        return
    try:
        await asyncio.to_thread(key_file.read, path)
    except LockedError as error:
        log.warning("this manager is locked", extra=fields(reason=error))
        await _serve_until_unlocked(link, path, Locked(f"LOCKED: {error}"), clock, rng)
        log.info("this manager is unlocked")
        link.report(UnlockKey(unlock_key.encode(unlock_key.get_cached(path))))


async def _serve_until_unlocked(
    link: ParentLink, path: Path, news: Locked, clock: Clock, rng: Random
) -> None:
    servicer = LockedServicer(path)
    server = make_server(
        [servicer],
        Authorizer(_PLACEHOLDER_IDENTITY),
        certificates=await asyncio.to_thread(_create_temporary_certificates, clock.now()),
        clock=clock,
        rng=rng,
        unavailable_error=lambda: FailedPreconditionError(_LOCKED_MESSAGE),
    )
    server.listen_control(link.config.listen_control_api, link.config.control_group)
    link.report(news)  # `swarmd unlock` may follow at once
    await first_of(server.run(), servicer.unlocked.wait())


def _create_temporary_certificates(now: float) -> NodeCertificates:
    root, (request, key) = RootCA.create(now), new_request()
    chain = root.signer().sign(request, _PLACEHOLDER_IDENTITY, MIN_EXPIRY_SECONDS, now)
    return NodeCertificates.from_pem(root.certificate_pem, chain, key)

"""Act for a Unix user who has a role. The manager decides what that role permits."""

import asyncio
from collections.abc import Callable
from dataclasses import dataclass
from functools import partial
from typing import Any, Final, cast

from grpc import aio

from swarmd.api.protos.access_pb2 import (
    GetIdentityRequest,
    Grant,
    HoldAdminRequest,
    HoldAdminResponse,
)
from swarmd.api.protos.access_pb2_grpc import AccessStub
from swarmd.common.concurrency import time_limit
from swarmd.errors import UnavailableError
from swarmd.rpc import accounts
from swarmd.rpc.lists import call_with_retry
from swarmd.rules.grants import role_of
from swarmd.security.identity import UnixAccount
from workers.web.engine_api.engine import EngineClient
from workers.web.host import Host

_RPC_TIMEOUT: Final = 30.0


@dataclass(frozen=True, slots=True)
class _UserChannel:
    """A channel for stubs that adds an account to the metadata of every call."""

    channel: aio.Channel
    account: UnixAccount

    def _method(self, kind: str, *arguments: Any, **options: Any) -> Callable[..., Any]:
        method = getattr(self.channel, kind)(*arguments, **options)

        def call(*request: Any, metadata: Any = None, **settings: Any) -> Any:
            entries = (accounts.encode(self.account), *(metadata or ()))
            return method(*request, metadata=entries, **settings)

        return call

    def __getattr__(self, name: str) -> Any:
        if name not in ("unary_unary", "unary_stream", "stream_unary", "stream_stream"):
            raise AttributeError(name)
        return partial(self._method, name)


class UserHost(Host):
    """The node as one user sees it: only the manager, unless `hold_admin` has succeeded."""

    def __init__(self, host: Host, account: UnixAccount) -> None:
        self._host = host  # owns the connections, so the base class is not initialized
        self.account = account
        self.config, self.user = host.config, account.user
        self.engine, self.is_limited = None, True
        self.highest_role = Grant.NONE
        self.sees_all_stacks = False
        self.deploys_containers = False

    @property
    def registry_engine(self) -> EngineClient | None:
        """The engine that may contact registries for the user. It must get no other requests."""
        return self._host.engine if self.deploys_containers else None

    def report(self) -> dict[str, Any]:
        return self._host.report()

    async def channel(self) -> aio.Channel:
        return cast("aio.Channel", _UserChannel(await self._host.channel(), self.account))

    async def hold_admin(self, action: str, defer: Callable[[Callable[[], object]], Any]) -> None:
        """Give access to the node itself, or raise the manager's refusal.

        The current task is cancelled if the role is revoked or the manager is lost, until the
        callback that is passed to `defer` has run.
        """
        access: Any = AccessStub(await self.channel())
        stream = access.HoldAdmin(HoldAdminRequest(action=action))
        defer(stream.cancel)
        try:
            async with time_limit(_RPC_TIMEOUT):
                is_granted = isinstance(await stream.read(), HoldAdminResponse)
        except TimeoutError:
            is_granted = False
        if not is_granted:
            raise UnavailableError("the manager did not confirm the admin role: try again")
        task = asyncio.current_task()
        assert task is not None
        holders = [task]
        defer(holders.clear)
        stream.add_done_callback(lambda _: holders and holders.pop().cancel())
        self.engine, self.is_limited = self._host.engine, False


async def identify(host: Host, uid: int) -> UserHost:
    """Look up a user's current groups and roles. Fail if there is no role or no manager."""
    user = UserHost(host, await accounts.lookup(uid))
    access: Any = AccessStub(await user.channel())
    identity = await call_with_retry(
        partial(access.GetIdentity, timeout=_RPC_TIMEOUT), GetIdentityRequest()
    )
    roles = [role_of(grant) for grant in identity.grants]
    user.highest_role = (
        Grant.ADMIN if identity.has_control_socket else max(roles, default=Grant.NONE)
    )
    user.sees_all_stacks = identity.has_control_socket or any(
        not grant.stack for grant in identity.grants
    )
    user.deploys_containers = any(
        name.isdecimal() for grant in identity.grants for name in grant.run_as
    )
    return user

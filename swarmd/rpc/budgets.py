"""Budgets for connections, open calls and buffered bytes, per client and per role.

Each client has an account, and the accounts of one role share a pool. Two rules keep heartbeats
flowing under overload: small calls are not charged for bytes, and a full pool still serves the
clients that are within their reserve.
"""

import math
import time
from collections.abc import Callable
from dataclasses import dataclass, replace
from typing import Final, NamedTuple

from swarmd.common.logs import fields, get_logger
from swarmd.errors import ResourceExhaustedError
from swarmd.rpc.http2.connection import Limits
from swarmd.rpc.limits import MAX_DEPLOYMENT_BYTES, MAX_MESSAGE_BYTES
from swarmd.rpc.throttling import TokenBucket, WorkQueue
from swarmd.security.identity import MANAGER, WORKER, Caller, Identity, Peer, UnixAccount

log = get_logger(__name__)

_KIB, _MIB = 1 << 10, 1 << 20
SMALL_CALL_BYTES: Final = 4 * _KIB
ANONYMOUS, LOCAL, USER = "anonymous", "local", "user"
# Counted separately, so that long-lived streams cannot crowd out heartbeats.
UNARY, SERVER_STREAMING, CLIENT_STREAMING = "unary", "server-streaming", "client-streaming"
_DEPLOYMENT_METHODS: Final = (
    "/swarmd.v1.Deployments/GetDeploymentCheck",
    "/swarmd.v1.Deployments/StartDeployment",
)
_WARNING_INTERVAL_SECONDS: Final = 60.0


class Amounts(NamedTuple):
    connections: int
    calls: int
    buffered_bytes: int


@dataclass(frozen=True, slots=True)
class Budget:
    """The limits for one client of a role, and the `total` for all of them."""

    connections: int
    calls: dict[str, int]
    buffered_bytes: int
    message_bytes: int
    parse_share: float | None
    """The share of time for parsing a client's input before it is queued; None for no limit."""
    http2: Limits
    total: Amounts
    reserve: Amounts
    """The amounts that a client can use even if the total is exhausted."""
    can_deploy: bool = False

    def max_request_bytes(self, method: str) -> int:
        is_deployment = self.can_deploy and method in _DEPLOYMENT_METHODS
        return MAX_DEPLOYMENT_BYTES if is_deployment else self.message_bytes


_MANAGER_BUDGET: Final = Budget(
    connections=1_024,
    calls={UNARY: 20_000, SERVER_STREAMING: 10_000, CLIENT_STREAMING: 10_000},
    buffered_bytes=256 * _MIB,
    message_bytes=MAX_MESSAGE_BYTES,
    parse_share=None,
    # A follower forwards the calls of all its clients on one connection.
    http2=Limits(streams=100_000, control_burst=10_000, control_rate=1_000, is_proxy=True),
    total=Amounts(4_096, 50_000, 512 * _MIB),
    reserve=Amounts(4, 16, 256 * _KIB),
    can_deploy=True,
)
BUDGETS: Final = {
    ANONYMOUS: Budget(
        connections=32,
        calls={UNARY: 16, SERVER_STREAMING: 4, CLIENT_STREAMING: 4},
        buffered_bytes=512 * _KIB,
        message_bytes=96 * _KIB,
        parse_share=0.0,
        http2=Limits(streams=4, control_burst=1_000, control_rate=10),
        total=Amounts(1_024, 8_192, 16 * _MIB),
        reserve=Amounts(1, 0, 0),
    ),
    WORKER: Budget(
        connections=32,
        # Streaming calls cannot fill a connection, and a burst of unary calls waits in the client
        # for a free HTTP/2 stream instead of being rejected.
        calls={UNARY: 2_048, SERVER_STREAMING: 64, CLIENT_STREAMING: 900},
        buffered_bytes=32 * _MIB,
        message_bytes=MAX_MESSAGE_BYTES,
        parse_share=0.1,
        http2=Limits(streams=1_024, control_burst=10_000, control_rate=500),
        total=Amounts(8_192, 30_000, 256 * _MIB),
        reserve=Amounts(4, 16, 256 * _KIB),
    ),
    # All connections of one Unix user to the user socket are one client.
    USER: Budget(
        connections=128,
        calls={UNARY: 256, SERVER_STREAMING: 256, CLIENT_STREAMING: 256},
        buffered_bytes=64 * _MIB,
        message_bytes=MAX_MESSAGE_BYTES,
        parse_share=None,
        http2=Limits(streams=256, control_burst=10_000, control_rate=500),
        total=Amounts(512, 4_096, 256 * _MIB),
        reserve=Amounts(4, 16, 256 * _KIB),
        can_deploy=True,
    ),
    MANAGER: _MANAGER_BUDGET,
    # Each connection to the control socket is a separate client.
    LOCAL: replace(_MANAGER_BUDGET, reserve=_MANAGER_BUDGET.reserve._replace(connections=0)),
}


class _Pool:
    """The combined usage of all clients with one role."""

    def __init__(self, role: str) -> None:
        self.role = role
        self.connections = self.calls = self.buffered_bytes = 0
        self.work_queue = WorkQueue()
        self.warned_at = -math.inf


class Account:
    """One client's usage. Methods raise ResourceExhaustedError if it would exceed the budget."""

    def __init__(self, name: str, pool: _Pool) -> None:
        self._name = name
        self._connections = self._bytes = 0
        self._calls = dict.fromkeys((UNARY, SERVER_STREAMING, CLIENT_STREAMING), 0)
        self.pool = pool
        self.move_to(pool)

    def move_to(self, pool: _Pool) -> None:
        """Apply another role's budget and transfer the current usage to its pool."""
        for affected, sign in ((self.pool, -1), (pool, 1)):
            affected.connections += sign * self._connections
            affected.calls += sign * sum(self._calls.values())
            affected.buffered_bytes += sign * self._bytes
        self.pool, self.budget = pool, BUDGETS[pool.role]
        share = self.budget.parse_share
        self.parse_seconds = None if share is None else TokenBucket(share, share)

    @property
    def is_unused(self) -> bool:
        return not self._connections and not any(self._calls.values())

    @property
    def is_over_budget(self) -> bool:
        return (
            self._connections > self.budget.connections
            or self._bytes > self.budget.buffered_bytes
            or any(count > self.budget.calls[kind] for kind, count in self._calls.items())
        )

    @property
    def has_spare_bytes(self) -> bool:
        """Whether usage is low enough to spend memory on throughput."""
        return (
            self._bytes < self.budget.buffered_bytes // 4
            and self.pool.buffered_bytes < self.budget.total.buffered_bytes // 4
        )

    def open_connection(self) -> None:
        budget, total = self.budget, self.budget.total.connections
        if self._connections >= budget.connections:
            raise self._limit_error(f"{budget.connections:,} connections")
        if self.pool.connections >= total and self._connections >= budget.reserve.connections:
            raise self._limit_error(f"{total:,} connections", shared=True)
        self._connections += 1
        self.pool.connections += 1

    def close_connection(self) -> None:
        self._connections -= 1
        self.pool.connections -= 1

    def open_call(self, kind: str) -> None:
        budget, total = self.budget, self.budget.total.calls
        if self._calls[kind] >= budget.calls[kind]:
            raise self._limit_error(f"{budget.calls[kind]:,} open {kind} calls")
        if self.pool.calls >= total and self._calls[kind] >= budget.reserve.calls:
            raise self._limit_error(f"{total:,} open calls", shared=True)
        self._calls[kind] += 1
        self.pool.calls += 1

    def close_call(self, kind: str) -> None:
        self._calls[kind] -= 1
        self.pool.calls -= 1

    def check_bytes(self, extra: int) -> None:
        """Check that `extra` more bytes would fit."""
        budget, total = self.budget, self.budget.total.buffered_bytes
        needed = self._bytes + extra
        if needed > budget.buffered_bytes:
            raise self._limit_error(f"{budget.buffered_bytes / _MIB:g} MiB of buffered messages")
        if self.pool.buffered_bytes + extra > total and needed > budget.reserve.buffered_bytes:
            raise self._limit_error(f"{total / _MIB:g} MiB of buffered messages", shared=True)

    def add_bytes(self, change: int) -> None:
        """Record a change in buffered bytes without checking it."""
        self._bytes += change
        self.pool.buffered_bytes += change

    def warn(self, reason: str) -> None:
        """Log an exceeded limit, at most once a minute for each role."""
        now = time.monotonic()
        if now - self.pool.warned_at >= _WARNING_INTERVAL_SECONDS:
            self.pool.warned_at = now
            log.warning("client exceeded a limit", extra=fields(client=self._name, reason=reason))

    def _limit_error(self, limit: str, *, shared: bool = False) -> ResourceExhaustedError:
        scope = f"all {self.pool.role} clients" if shared else self._name
        reason = f"limit of {limit} reached for {scope}"
        self.warn(reason)
        return ResourceExhaustedError(f"{reason}: reduce concurrency and retry")


class Accounts:
    """The accounts of one server. `role_of` returns a node's current role, if it is a member."""

    def __init__(self, role_of: Callable[[Identity], str | None]) -> None:
        self._role_of = role_of
        self._pools = {role: _Pool(role) for role in BUDGETS}
        self._accounts: dict[Identity | UnixAccount | str, Account] = {}

    def for_peer(self, peer: Peer) -> Account:
        """Return the account for a new connection."""
        if peer.account is not None:
            return self._get(UnixAccount(peer.user))
        if peer.local:
            return Account("this control socket client", self._pools[LOCAL])
        return self._get(peer.identity or peer.remote_addr)

    def for_forwarded_call(self, sender: Peer, caller: Caller) -> Account:
        """Return the original caller's account, so that it cannot exhaust the follower's budget.

        A demoted manager is charged itself, because it could name any caller. The web process
        forwards calls on the control socket.
        """
        if not sender.local and self._pool(sender.identity).role != MANAGER:
            return self.for_peer(sender)
        if caller.account is not None:
            return self._get(UnixAccount(caller.user))
        if not caller.node_id:
            return self._get(caller.remote_addr)
        return self._get(Identity(caller.node_id, caller.role, caller.cluster_id))

    def refresh(self) -> None:
        """Delete unused accounts and apply role changes."""
        for key, account in list(self._accounts.items()):
            if account.is_unused:
                del self._accounts[key]
            else:
                self._get(key)

    def _get(self, key: Identity | UnixAccount | str) -> Account:
        """Return a client's account, with the budget of its current role."""
        account, pool = self._accounts.get(key), self._pool(key)
        if account is None:
            account = self._accounts[key] = Account(_describe(key), pool)
        elif account.pool is not pool:
            account.move_to(pool)
        return account

    def _pool(self, key: Identity | UnixAccount | str | None) -> _Pool:
        if isinstance(key, UnixAccount):
            return self._pools[USER]
        role = self._role_of(key) if isinstance(key, Identity) else None
        return self._pools[role or ANONYMOUS]


def _describe(client: Identity | UnixAccount | str) -> str:
    if isinstance(client, UnixAccount):
        return f"user {client.user}"
    return f"node {client.node_id}" if isinstance(client, Identity) else f"client {client}"

"""Budgets of one HTTP listener, by the role of the client.

A connection is anonymous until it is identified by Unix credentials, a TLS certificate or a
dashboard session. Each listener and role has separate budgets, so anonymous clients cannot
displace authenticated ones, and the dashboard cannot starve the Engine API.
"""

import contextlib
from collections.abc import Callable, Iterator
from typing import Final

from workers.common.budgets import Budget, ConnectionTable, Limit

_MIB: Final = 1 << 20
_FREE_BYTES: Final = 16 << 10  # small messages are served even if a byte budget is exhausted
CONNECTIONS: Final = Limit("connections", per_client=384, total=512)
ANONYMOUS_CONNECTIONS: Final = Limit("unauthenticated connections", per_client=96, total=128)
CALLS: Final = Limit("concurrent requests", per_client=128, total=256)
REQUEST_BYTES: Final = Limit("buffered request bytes", per_client=16 * _MIB, total=32 * _MIB)
ANONYMOUS_BYTES: Final = Limit("buffered request bytes", per_client=_MIB, total=2 * _MIB)
RESPONSE_BYTES: Final = Limit("unread response bytes", per_client=48 * _MIB, total=96 * _MIB)


class _Role:
    def __init__(self, connections: Limit, request_bytes: Limit) -> None:
        self.connections = ConnectionTable(connections)
        self.calls = Budget(CALLS)
        self.request_bytes = Budget(request_bytes)
        self.response_bytes = Budget(RESPONSE_BYTES)


class ListenerBudgets:
    def __init__(self) -> None:
        self.anonymous = _Role(ANONYMOUS_CONNECTIONS, ANONYMOUS_BYTES)
        self.authenticated = _Role(CONNECTIONS, REQUEST_BYTES)


class Account:
    """The resources held by one connection. Methods that acquire any raise OverBudgetError."""

    def __init__(self, budgets: ListenerBudgets, address: str, evict: Callable[[], object]) -> None:
        self._budgets = budgets
        self._role = budgets.anonymous
        self._slot = self._role.connections.add(address, evict)
        self._charges = contextlib.ExitStack()
        self._received = 0
        self._allowed = _FREE_BYTES

    def authenticate(self, client: str, *, busy: bool = True) -> None:
        """Move the connection to the budgets of an authenticated client."""
        if self._role is self._budgets.anonymous:
            slot = self._budgets.authenticated.connections.add(client, self._slot.close)
            self._role.connections.discard(self._slot)
            self._role, self._slot = self._budgets.authenticated, slot
        self._slot.busy = busy

    def charge_request(self, size: int) -> None:
        """Account for received bytes until the current request ends."""
        self._received += size
        if self._received > self._allowed:
            # Charge in blocks, so that tiny chunks do not each need a record.
            block = max(self._received - self._allowed, _FREE_BYTES)
            self._charges.enter_context(self._hold(self._role.request_bytes, block))
            self._allowed += block

    def charge_response(self, size: int) -> None:
        if size > _FREE_BYTES:
            self._charges.enter_context(self._hold(self._role.response_bytes, size))

    def call(self) -> contextlib.AbstractContextManager[None]:
        """Account for a running request handler."""
        return self._hold(self._role.calls, 1)

    def defer(self, callback: Callable[[], object]) -> None:
        """Run a callback when the current request ends."""
        self._charges.callback(callback)

    def end_request(self) -> None:
        self._charges.close()
        self._received, self._allowed = 0, _FREE_BYTES
        self._slot.busy = False

    def close(self) -> None:
        self.end_request()
        self._role.connections.discard(self._slot)

    @contextlib.contextmanager
    def _hold(self, budget: Budget, amount: int) -> Iterator[None]:
        client = self._slot.client
        budget.acquire(client, amount)
        try:
            yield
        finally:
            budget.release(client, amount)

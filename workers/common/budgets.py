"""Per-client and total resource accounting for the HTTP and DNS listeners. No I/O."""

from collections import Counter
from collections.abc import Callable
from dataclasses import dataclass
from http import HTTPStatus


@dataclass(frozen=True, slots=True)
class Limit:
    """The amount of a resource that one client, and all clients together, may hold."""

    resource: str
    per_client: int
    total: int


class OverBudgetError(Exception):
    """A limit was reached. `status` is the HTTP status to respond with."""

    def __init__(self, limit: Limit, *, per_client: bool) -> None:
        bound = f"{limit.per_client} per client" if per_client else f"{limit.total} in total"
        super().__init__(f"too many {limit.resource}: the limit is {bound}; try again later")
        self.per_client = per_client
        self.status = HTTPStatus.TOO_MANY_REQUESTS if per_client else HTTPStatus.SERVICE_UNAVAILABLE


class Budget:
    """The current usage of one resource."""

    def __init__(self, limit: Limit) -> None:
        self._limit = limit
        self._total = 0
        self.usage = Counter[str]()

    def acquire(self, client: str, amount: int = 1) -> None:
        """Charge the client, or raise OverBudgetError if a limit has already been reached.

        The last charge may cross the limit, so a single large item is never refused forever.
        """
        if self.usage[client] >= self._limit.per_client:
            raise OverBudgetError(self._limit, per_client=True)
        if self._total >= self._limit.total:
            raise OverBudgetError(self._limit, per_client=False)
        self.usage[client] += amount
        self._total += amount

    def release(self, client: str, amount: int = 1) -> None:
        self._total -= amount
        self.usage[client] -= amount
        if not self.usage[client]:
            del self.usage[client]


@dataclass(eq=False, slots=True)
class Slot:
    """One connection in a ConnectionTable. A busy connection is never evicted."""

    client: str
    close: Callable[[], object]
    busy: bool = False


class ConnectionTable:
    """Open connections. At a limit, a new connection replaces an idle one."""

    def __init__(self, limit: Limit) -> None:
        self._budget = Budget(limit)
        self._slots: dict[Slot, None] = {}  # oldest first

    def add(self, client: str, close: Callable[[], object]) -> Slot:
        """Admit a connection, or raise OverBudgetError if none can be evicted.

        A client at its own limit loses its oldest idle connection. At the total limit, the
        client with the most connections does.
        """
        try:
            self._budget.acquire(client)
        except OverBudgetError as error:
            idle = [slot for slot in self._slots if not slot.busy]
            if error.per_client:
                idle = [slot for slot in idle if slot.client == client]
            if not idle:
                raise
            evicted = max(idle, key=lambda slot: self._budget.usage[slot.client])
            self.discard(evicted)
            evicted.close()
            self._budget.acquire(client)
        slot = Slot(client, close)
        self._slots[slot] = None
        return slot

    def discard(self, slot: Slot) -> None:
        """Release the slot, unless it was already released or evicted."""
        if slot in self._slots:
            del self._slots[slot]
            self._budget.release(slot.client)

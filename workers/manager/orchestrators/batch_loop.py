"""A reconciliation loop that commits large plans in batches.

Creating 100,000 tasks at once would block the event loop for seconds and delay every other service.
Each plan is therefore a lazy iterator, and the loop handles new events between batches. A new plan
for a service replaces the rest of its previous plan.
"""

from collections import deque
from collections.abc import Iterable, Iterator
from itertools import islice
from random import Random
from typing import Final

from swarmd.common.clock import Clock
from swarmd.store import Store
from workers.manager.common.loop import Change, Loop

BATCH_SIZE: Final = 500  # about 20 ms of planning, and a few commits


class BatchLoop(Loop):
    """A loop whose `reconcile` method must end by calling `commit_batches`."""

    def __init__(self, store: Store, clock: Clock, rng: Random) -> None:
        super().__init__(store, clock, rng)
        self._plans: dict[str, Iterator[Change]] = {}

    def plan(self, service_id: str, changes: Iterable[Change]) -> None:
        """Replace the service's planned changes with these."""
        self._plans[service_id] = iter(changes)

    async def commit_batches(self) -> None:
        """Commit the next batch of each plan. Small plans share a commit."""
        remaining = deque(self._plans.items())
        while remaining:
            batch: list[Change] = []
            finished = []
            while remaining and len(batch) < BATCH_SIZE:
                (service_id, changes), part = remaining.popleft(), []
                with self.guard:
                    part = list(islice(changes, BATCH_SIZE))
                if len(part) < BATCH_SIZE:
                    del self._plans[service_id]
                    finished.append(service_id)
                batch += part
            await self.commit(batch)
            for service_id in finished:
                self.on_plan_finished(service_id)
        if self._plans:
            self.wake()

    def on_plan_finished(self, service_id: str) -> None:
        """Handle the completion of a service's plan. Subclasses may override this."""

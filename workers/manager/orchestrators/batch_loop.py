"""Plans that are longer than one turn: a portion of each, then what happened meanwhile, and so on.

A service may lack a hundred thousand tasks. To make them all at once would keep the event loop for
seconds, and every other service would wait. So a plan is an iterator, which finds its changes as
they are asked for; one that is made anew takes the place of what was left of the one before.
"""

from collections.abc import Iterable, Iterator
from itertools import islice
from random import Random
from typing import Final

from swarmd.clock import Clock
from swarmd.store import Store
from workers.manager.orchestrators.loop import Change, Loop

BATCH_SIZE: Final = 500  # changes: some 20 ms to find them, and a few commits


class BatchLoop(Loop):
    """A loop whose `act` ends with `go_on`."""

    def __init__(self, store: Store, clock: Clock, random: Random) -> None:
        super().__init__(store, clock, random)
        self._plans: dict[str, Iterator[Change]] = {}

    def plan(self, service_id: str, changes: Iterable[Change]) -> None:
        """Replace the service's planned changes with these."""
        self._plans[service_id] = iter(changes)

    async def commit_batches(self) -> None:
        """Carry out a portion of each plan."""
        for service_id, changes in list(self._plans.items()):
            portion = list(islice(changes, BATCH_SIZE))
            if len(portion) < BATCH_SIZE:
                del self._plans[service_id]
            await self.commit(portion)
            if len(portion) < BATCH_SIZE:
                self.on_plan_finished(service_id)
        if self._plans:
            self.wake()

    def on_plan_finished(self, service_id: str) -> None:
        """The whole plan of this service is carried out."""

"""The leadership loop, which runs the leader's components while the lease is held."""

import asyncio
from collections.abc import Awaitable, Callable, Sequence
from typing import Protocol

from swarmd.common.concurrency import run_in_task
from swarmd.common.logs import fields, get_logger
from swarmd.errors import SwarmError
from swarmd.store import Store
from workers.manager.common.guard import supervise

log = get_logger(__name__)


class Component(Protocol):
    """A long-lived part of a manager."""

    async def run(self) -> None:
        """Run until cancelled. The process may be killed between any two commits."""


class Leadership:
    """A component that campaigns for the lease and runs the leader's components."""

    def __init__(
        self,
        store: Store,
        components: Callable[[], Sequence[Component]],
        prepare: Callable[[Store], Awaitable[None]] | None = None,
    ) -> None:
        """`prepare` runs at the start of each term, before the components."""
        self._prepare = prepare
        self._store = store
        self._components = components

    async def run(self) -> None:
        """Campaign and lead until cancelled.

        If a component fails because of the store, the manager exits and the parent
        restarts it. After any other exception, only the component is restarted.
        """
        while True:
            async with self._store.lead():
                components = self._components()
                log.info("this manager is the leader", extra=fields(components=len(components)))
                lost = self._store.lease.lost
                try:
                    await run_in_task(self._lead(components, lost))
                except* SwarmError as failed:
                    if not lost.is_set() and not self._store.retired:
                        raise
                    # Writes are expected to fail after the lease is lost or the store has moved.
                    log.info(
                        "a component stopped when leadership was lost",
                        extra=fields(reason=failed.exceptions[0]),
                    )
            if self._store.retired:
                # Exiting now could interrupt the last step of the migration to etcd.
                log.info("the store accepts no more writes: waiting for the restart")
                await asyncio.Event().wait()
            log.warning("this manager is no longer the leader")

    async def _lead(self, components: Sequence[Component], lost: asyncio.Event) -> None:
        if self._prepare:
            await self._prepare(self._store)
        async with asyncio.TaskGroup() as group:
            running = [
                group.create_task(supervise(type(component).__name__, component.run, self._store))
                for component in components
            ]
            await lost.wait()
            for task in running:
                task.cancel()

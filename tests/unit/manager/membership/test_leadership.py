"""How the leadership loop handles a component's failed write."""

import asyncio

import pytest

from swarmd.errors import NotLeaderError
from swarmd.store import MemoryBackend, Store
from tests.fakes.clock import FakeClock
from workers.manager.membership.leadership import Leadership


class RejectedWriter:
    """A component whose first write is rejected."""

    def __init__(self, before_write=lambda: None):
        self._before_write = before_write

    async def run(self):
        self._before_write()
        raise NotLeaderError


async def test_failed_component_stops_the_manager():
    async with Store(MemoryBackend(), FakeClock()) as store:
        with pytest.raises(ExceptionGroup) as caught:
            await Leadership(store, lambda: [RejectedWriter()]).run()
    assert caught.group_contains(NotLeaderError)


async def test_failure_during_store_migration_waits_for_the_restart(caplog):
    """Exiting could interrupt the last step of the migration."""
    caplog.set_level("INFO", "workers.manager.membership.leadership")
    async with Store(MemoryBackend(), FakeClock()) as store:
        running = asyncio.create_task(
            Leadership(store, lambda: [RejectedWriter(store.retire)]).run()
        )
        while not running.done() and "waiting for the restart" not in caplog.text:  # noqa: ASYNC110
            await asyncio.sleep(0)
        running.cancel()
        with pytest.raises(asyncio.CancelledError):
            await running
    assert 1 == caplog.messages.count("this manager is the leader")


class FailsWhenCancelled:
    """A component whose write is rejected at the moment of its cancellation."""

    def __init__(self):
        self.started = asyncio.Event()

    async def run(self):
        self.started.set()
        try:
            await asyncio.Event().wait()
        finally:
            raise NotLeaderError


async def test_failed_write_does_not_hide_the_request_to_restart():
    component = FailsWhenCancelled()
    async with Store(MemoryBackend(), FakeClock()) as store:
        running = asyncio.create_task(Leadership(store, lambda: [component]).run())
        await component.started.wait()
        store.retire()
        running.cancel()
        await asyncio.wait([running], timeout=10)
        assert running.cancelled()

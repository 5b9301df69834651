"""A fixture that provides a log broker on an in-memory store."""

from collections.abc import AsyncIterator

import pytest

from swarmd.store import MemoryBackend, Store
from tests.fakes.clock import FakeClock
from tests.unit.manager.relays.log_broker.harness import BrokerHarness


@pytest.fixture
async def harness() -> AsyncIterator[BrokerHarness]:
    clock = FakeClock()
    async with Store(MemoryBackend(), clock) as store:
        harness = BrokerHarness(store, clock)
        yield harness
        await harness.close()

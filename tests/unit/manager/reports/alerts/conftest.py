"""The fixture of the alert tests."""

from collections.abc import AsyncIterator

import pytest

from swarmd.store import MemoryBackend, Store
from tests.fakes.clock import FakeClock
from tests.unit.manager.reports.alerts.cluster import Cluster
from workers.manager.reports.alerts import targets


@pytest.fixture
async def cluster(monkeypatch) -> AsyncIterator[Cluster]:
    clock = FakeClock()
    async with Store(MemoryBackend(), clock) as store:
        cluster = Cluster(store, clock)
        monkeypatch.setitem(targets.SENDERS, "webhook", cluster.post)
        await cluster.configure(alert_webhook="http://127.0.0.1/")
        await cluster.elect()
        yield cluster
        await cluster.depose()

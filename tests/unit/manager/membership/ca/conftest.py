"""Fixtures that provide a cluster and its CA services."""

import asyncio
from random import Random

import pytest

from swarmd.config import NodeConfig
from swarmd.security.root_ca import RootCA
from swarmd.store import MemoryBackend, Store
from tests.fakes.clock import FakeClock
from workers.manager.membership.ca.server import CAServer
from workers.manager.membership.ca.signer import Signer
from workers.manager.membership.startup.bootstrap import new_cluster


@pytest.fixture
def clock():
    return FakeClock()


@pytest.fixture
async def store(clock):
    async with Store(MemoryBackend(), clock) as store:
        cluster = new_cluster(RootCA.create(clock.now()), NodeConfig(hostname="h"), Random(1))
        await store.update(lambda tx: tx.clusters.create(cluster))
        yield store


@pytest.fixture
def signer(store, clock):
    return Signer(store, clock, Random(2))


@pytest.fixture
async def ca(store, signer):
    """Provide the CA services with a running signer."""
    running = asyncio.create_task(signer.run())
    yield CAServer(store, signer, Random(3))
    running.cancel()
    await asyncio.gather(running, return_exceptions=True)


@pytest.fixture
def idle(store, signer):
    """Provide the CA services without a running signer."""
    return CAServer(store, signer, Random(3))

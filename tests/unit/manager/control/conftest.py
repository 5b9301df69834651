"""Fixtures that provide a control API on an in-memory store."""

from collections.abc import AsyncIterator
from random import Random

import pytest

from swarmd import api
from swarmd.store import MemoryBackend, Store
from tests.fakes.clock import FakeClock
from tests.support.objects import builders
from tests.unit.manager.control.calls import SingleManager
from workers.manager.control.server import ControlServicer


@pytest.fixture
def clock() -> FakeClock:
    return FakeClock()


@pytest.fixture
async def store(clock: FakeClock) -> AsyncIterator[Store]:
    async with Store(MemoryBackend(), clock) as store:
        yield store


@pytest.fixture
async def cluster(store: Store) -> api.Cluster:
    """Store a cluster with keys that responses must not contain."""
    root = api.RootCA(ca_cert=b"root", ca_key=b"root key", ca_cert_hash="sha256:00")
    root.join_tokens.worker, root.join_tokens.manager = "worker token", "manager token"
    keys = [api.EncryptionKey(subsystem="networking:gossip", key=b"gossip")]
    cluster = builders.cluster(root_ca=root, network_bootstrap_keys=keys, unlock_keys=keys)
    return await store.update(lambda tx: tx.clusters.create(cluster))


@pytest.fixture
async def manager(store: Store) -> api.Node:
    node = builders.node("m1", role=api.NodeRole.MANAGER)
    return await store.update(lambda tx: tx.nodes.create(node))


@pytest.fixture
def control(store: Store, clock: FakeClock, manager: api.Node) -> ControlServicer:
    """Provide the control API of a single-manager cluster."""
    return ControlServicer(store, clock, Random(0), SingleManager(manager.id))

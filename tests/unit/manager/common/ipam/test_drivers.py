"""The overlay drivers that a cluster can use."""

import pytest

from swarmd import api
from swarmd.store import MemoryBackend, Store
from tests.fakes.clock import FakeClock
from tests.support.objects import builders
from workers.manager.common.ipam import drivers


@pytest.mark.parametrize(
    ("role", "expected"), [(api.NodeRole.MANAGER, set()), (api.NodeRole.WORKER, {"overlay"})]
)
async def test_imported_manager_does_not_count_as_a_docker_engine(role, expected):
    node = builders.node(role=role)
    node.description.engine.plugins.add(type="Network", name="overlay")
    async with Store(MemoryBackend(), FakeClock()) as store:
        await store.update(lambda tx: tx.nodes.create(node))
        assert expected == drivers.available_drivers(store.view())

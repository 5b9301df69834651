import pytest

from tests.unit.manager.features.maintenance.cluster import MaintenanceCluster
from tests.unit.manager.features.maintenance.paired_cluster import PairedCluster


@pytest.fixture
async def plane():
    async with MaintenanceCluster() as plane:
        await plane.start_leader()
        await plane.connect("a")
        yield plane


@pytest.fixture
async def swarm():
    """Provide two Docker Engines with their networks, ready to be paired."""
    async with PairedCluster() as cluster:
        await cluster.start_leader()
        await cluster.join("a-engine")
        await cluster.join("b-engine", labels={"disk": "ssd"})
        await cluster.add_network("ingress", ingress=True)
        await cluster.add_network("front")
        await cluster.add_network("back")
        yield cluster

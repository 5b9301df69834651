import pytest

from tests.unit.manager.orchestrators.scheduled_cluster import ScheduledCluster


@pytest.fixture
async def cluster():
    """A running cluster with one node, "a"."""
    async with ScheduledCluster() as cluster:
        await cluster.add_nodes("a")
        await cluster.start_leader()
        yield cluster

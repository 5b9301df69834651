import pytest

from tests.unit.manager.orchestrators.scheduled_cluster import ScheduledCluster


@pytest.fixture
async def cluster():
    async with ScheduledCluster() as cluster:
        await cluster.add_nodes("a", "b", "c")
        await cluster.start_leader()
        yield cluster

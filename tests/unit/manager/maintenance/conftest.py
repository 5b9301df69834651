import pytest

from tests.unit.manager.maintenance.cluster import MaintenanceCluster


@pytest.fixture
async def plane():
    async with MaintenanceCluster() as plane:
        await plane.start_leader()
        await plane.connect("a")
        yield plane

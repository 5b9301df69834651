import pytest

from tests.unit.manager.common.history.releases import Releases


@pytest.fixture
async def plane():
    async with Releases() as plane:
        await plane.start_leader()
        await plane.connect("a")
        yield plane

import pytest

from tests.unit.manager.deployments.stacks import Stacks


@pytest.fixture
async def plane():
    async with Stacks() as plane:
        await plane.start_leader()
        await plane.connect("a")
        yield plane

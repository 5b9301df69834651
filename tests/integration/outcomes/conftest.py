import pytest

from tests.integration.outcomes.shop import Shop
from tests.support.nodes.cluster import RealNode


@pytest.fixture
def shop():
    with RealNode("--engine-addr=supervisor://") as node:
        node.start()
        yield Shop(node)

import pytest

from tests.support.cluster import RealNode
from tests.support.supervisor_site import Site


@pytest.fixture
def site():
    with RealNode() as node:
        node.start()
        yield Site(node)

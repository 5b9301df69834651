import pytest

from tests.support.apps.supervisor_site import Site
from tests.support.nodes.cluster import RealNode


@pytest.fixture
def site():
    with RealNode() as node:
        node.start()
        yield Site(node)

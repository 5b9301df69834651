"""A node that the tests of a module share."""

import pytest

from tests.support.nodes.cluster import RealNode


@pytest.fixture(scope="module")
def node():
    with RealNode("--hostname=one", "--engine-addr=supervisor://") as node:
        node.start()
        yield node

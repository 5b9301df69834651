import pytest

from tests.integration.data.cluster import join
from tests.support.nodes.cluster import RealNode


@pytest.fixture
def one():
    with RealNode("--hostname=one") as node:
        node.root.chmod(0o711)
        node.start()
        yield node


@pytest.fixture
def two(one):
    with RealNode("--hostname=two") as node:
        node.root.chmod(0o711)
        join(node, one)
        yield node

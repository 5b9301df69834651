"""A node that is shared by the tests of a module, and Unix users without a role."""

import pytest

from tests.support.nodes.cluster import RealNode
from tests.support.nodes.unix_users import NAMES, User, open_to_users


@pytest.fixture(scope="module")
def node():
    with RealNode("--engine-addr=supervisor://") as node:
        open_to_users(node)
        node.run()
        yield node


@pytest.fixture
def users(node):
    yield [User(node, name) for name in NAMES]
    for name in NAMES:
        node.ctl("role", "revoke", f"--user={name}")
        node.ctl("role", "revoke", f"--group={name}")

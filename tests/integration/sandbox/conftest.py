"""A node whose files are hidden only by the rules that the sandbox derives from its options."""

import pytest

from tests.support.nodes.cluster import RealNode
from tests.support.nodes.exec_client import run_ctl
from tests.support.nodes.sandbox import SLEEP, Service, visible_directory


@pytest.fixture(scope="module")
def node():
    with visible_directory() as root, RealNode(state_dir=root / "state") as node:
        (root / "sockets").mkdir()
        node.socket = root / "sockets/s.sock"
        node.environment["SWARM_SOCKET"] = str(node.socket)
        node.run()
        assert 0 == run_ctl(node, "secret", "create", "token", "-", stdin=b"s3cret").returncode
        yield node


@pytest.fixture
def area():
    with visible_directory() as path:
        yield path


@pytest.fixture
def create(node, area):
    """Provide a function that creates services, which are removed before `area` is."""
    services = []

    def create_service(*flags, command=SLEEP):
        services.append(Service(node, "--restart-condition=none", *flags, command=command))
        return services[-1]

    yield create_service
    for service in services:
        node.remove_service(service.id)

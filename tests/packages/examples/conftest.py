import pytest

from tests.packages.examples.steps import INSTALL, add_server
from tests.packages.manual import POSTPONE_JOBS


@pytest.fixture(scope="module")
def layered():
    return True


@pytest.fixture(scope="module")
def installed(cloud):
    """The files of a server with the package. It is installed only once, because that is slow."""
    server = cloud.add_server("template", "10.0.0.9")
    server.check("\n".join(["cd /srv/dist", *INSTALL, POSTPONE_JOBS]))
    cloud.power_off(server)
    return server.tree


@pytest.fixture(scope="class")
def servers(request, cloud, installed):
    servers = [add_server(cloud, installed, request.cls.__name__.removeprefix("Test").lower())]
    yield servers
    cloud.destroy(servers[0])


@pytest.fixture(scope="class")
def earlier_failures(request):
    return request.session.testsfailed


@pytest.fixture
def server(servers, stop_after_a_failure):
    return servers[0]

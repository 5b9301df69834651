import pytest

from tests.support.network.two_hosts import running_site


@pytest.fixture(scope="module")
def shared_site():
    with running_site() as site:
        yield site


@pytest.fixture
def site(shared_site):
    shared_site.wait_healthy()
    return shared_site

"""A network for each test, and a node on it."""

import shutil
from collections.abc import Iterator

import pytest

from tests.integration.https.sites import Cluster, single_node
from tests.support.network.networks import Lan, lan


@pytest.fixture(scope="session", autouse=True)
def require_nginx() -> None:
    if shutil.which("nginx") is None:
        pytest.skip("not installed: nginx")


@pytest.fixture
def net() -> Iterator[Lan]:
    with lan() as net:
        yield net


@pytest.fixture
def cluster(net: Lan) -> Iterator[Cluster]:
    with single_node(net) as cluster:
        yield cluster

"""One node for each module, with the service and the directory of one test at a time."""

import shutil
import tempfile
from pathlib import Path

import pytest

from tests.integration.sockets.sites import Site
from tests.support.nodes.cluster import RealNode, wait


@pytest.fixture(scope="module")
def node():
    with RealNode() as node:
        node.start()
        yield node


@pytest.fixture
def site(node):
    site = Site(node, Path(tempfile.mkdtemp(prefix="site")))
    try:
        yield site
    finally:
        for name in site.ctl("service ls -q").split():
            site.ctl(f"service rm {name}")
        wait(lambda: not node.task_processes(), "the tasks to exit")
        shutil.rmtree(site.directory, ignore_errors=True)  # The node removes its socket too.

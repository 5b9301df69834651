import contextlib
import functools
import shutil
import subprocess
import sys

import pytest

from tests.packages.cloud import Cloud
from tests.packages.images import create_image
from tests.packages.system import System
from tests.support.versions.release_files import build


@pytest.fixture(scope="session")
def files(tmp_path_factory):
    return build(tmp_path_factory.mktemp("dist"))


@pytest.fixture(scope="session")
def image(tmp_path_factory):
    """Return the root file system of a Debian release. It has no Python and a local apt source."""
    directory = tmp_path_factory.mktemp("images")
    yield functools.partial(create_image, directory)
    shutil.rmtree(directory)


@pytest.fixture(scope="session")
def boot(files, image, tmp_path_factory):
    """Start a new system of a Debian release."""

    @contextlib.contextmanager
    def start(suite):
        tree = tmp_path_factory.mktemp(suite) / "root"
        subprocess.run(["cp", "-a", image(suite), tree], check=True)
        with System(tree, files.package.parent) as system:
            system.check("apt-get update")
            yield system
        shutil.rmtree(tree)

    return start


@pytest.fixture(scope="module")
def layered():
    return False


@pytest.fixture(scope="module")
def cloud(files, image, layered, tmp_path_factory):
    directory = tmp_path_factory.mktemp("cloud")
    with Cloud(image("trixie"), files.package.parent, directory, layered=layered) as cloud:
        cloud.start_network()
        yield cloud
    shutil.rmtree(directory)


@pytest.fixture(scope="module")
def earlier_failures(request):
    return request.session.testsfailed


@pytest.fixture
def stop_after_a_failure(request, servers, earlier_failures):
    """For tests that run in order: print the logs after a failure, and skip the rest."""
    if request.session.testsfailed > earlier_failures:
        pytest.skip("an earlier step failed")
    yield
    if request.session.testsfailed > earlier_failures:
        for server in servers:
            sys.stdout.write(server.run("hostname; journalctl -n 20; swarmd logs | tail -n 60")[1])

import contextlib
import functools
import shutil
import subprocess

import pytest

from tests.packages.cloud import Cloud
from tests.packages.images import create_image
from tests.packages.system import System
from tests.support.release_files import build


@pytest.fixture(scope="session")
def files(tmp_path_factory):
    return build(tmp_path_factory.mktemp("dist"))


@pytest.fixture(scope="session")
def image(tmp_path_factory):
    """Return the root file system of a Debian release. It has no Python and a local apt source."""
    directory = tmp_path_factory.mktemp("images")
    yield functools.cache(functools.partial(create_image, directory))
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
def cloud(files, image, tmp_path_factory):
    directory = tmp_path_factory.mktemp("cloud")
    with Cloud(image("trixie"), files.package.parent, directory) as cloud:
        cloud.start_network()
        yield cloud
    shutil.rmtree(directory)

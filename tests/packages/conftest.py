import contextlib
import shutil

import pytest

from tests.packages.system import System
from tests.support.debian import bootstrap
from tests.support.release_files import build


@pytest.fixture(scope="session")
def files(tmp_path_factory):
    return build(tmp_path_factory.mktemp("dist"))


@pytest.fixture(scope="session")
def boot(files, tmp_path_factory):
    """Start a new system of a Debian release. It has no Python, and can install only from apt."""

    @contextlib.contextmanager
    def start(suite, available="python3 python3-venv iproute2 nftables netbase"):
        tree = tmp_path_factory.mktemp(suite) / "root"
        bootstrap(tree, suite, installed="procps,man-db,bash-completion", available=available)
        with System(tree, files.package.parent) as system:
            system.check("apt-get update")
            yield system
        shutil.rmtree(tree)

    return start

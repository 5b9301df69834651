import contextlib
import functools
import shutil
import subprocess

import pytest

from tests.packages.system import System
from tests.support.debian import bootstrap
from tests.support.release_files import build

_TOOLS = "procps,man-db,bash-completion"
_DEPENDENCIES = "python3 iproute2 nftables netbase"
_PACKAGES = {
    "bullseye": (_TOOLS, f"{_DEPENDENCIES} etcd-server"),
    "bookworm": (_TOOLS, f"{_DEPENDENCIES} python3-venv"),
    "trixie": (
        f"{_TOOLS},systemd-sysv,systemd-resolved,dbus,sudo,curl,busybox-static",
        f"{_DEPENDENCIES} python3-venv etcd-server redis-server docker.io docker-cli dnsmasq-base"
        " ufw firewalld wireguard-tools wireguard-go",
    ),
}
"""The packages that each release has installed, and those that it can install."""


@pytest.fixture(scope="session")
def files(tmp_path_factory):
    return build(tmp_path_factory.mktemp("dist"))


@pytest.fixture(scope="session")
def image(tmp_path_factory):
    """Return the root file system of a Debian release. It has no Python and a local apt source."""
    directory = tmp_path_factory.mktemp("images")

    @functools.cache
    def create(suite):
        installed, available = _PACKAGES[suite]
        bootstrap(directory / suite, suite, installed=installed, available=available)
        return directory / suite

    yield create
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

import os
from pathlib import Path

import pytest

from tests.support.paths import ROOT
from tests.vm import image
from tests.vm.architectures import AMD64
from tests.vm.guest import Guest
from tests.vm.workload import Workload

DIAGNOSTICS = "journalctl -n 40 -u swarmd; tail -n 60 /var/lib/swarmd/log/swarmd.log; swarmctl ps"


@pytest.fixture(scope="module")
def architecture():
    return AMD64


@pytest.fixture(scope="module")
def guest(architecture, tmp_path_factory, request):
    """A new guest with the current commit's source in /srv/current."""
    cache = Path(os.environ.get("VM_IMAGE_CACHE", ROOT / "build/vm"))
    directory = tmp_path_factory.mktemp("guest")
    with Guest(architecture, image.build(cache, architecture), directory) as guest:
        guest.copy_source("HEAD", "/srv/current")
        yield guest
        if request.session.testsfailed:
            pytest.fail(guest.run(DIAGNOSTICS)[1], pytrace=False)


@pytest.fixture(scope="module")
def workload(guest):
    return Workload(guest)

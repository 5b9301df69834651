"""A limited user's rollback adds no privilege or port beyond the current spec and its grants."""

import itertools

import pytest

from swarmd import api
from swarmd.api.protos.access_pb2 import Grant
from swarmd.store import MemoryBackend, Store
from tests.fakes.clock import FakeClock
from tests.support.objects.store_helpers import add
from tests.unit.manager.control.access.specs import service
from workers.manager.control.access import restores
from workers.manager.control.access.permissions import RefusedError

PORTS = [{"first": 9000, "last": 9000}]
GRANTS = (
    Grant(id="ci", user="ci", role="DEPLOYER", stack="shop", run_as=["www"], ports=PORTS),
    Grant(id="other", group="staff", role="DEPLOYER", stack="shop", run_as=["mail"]),
    Grant(id="operator", user="otto", role="OPERATOR", stack="shop"),
)


def spec(sandbox="true", port=0, **container):
    return service(container=container, sandbox=sandbox, ports=[(port, port)] * bool(port)).spec


def bind(*, readonly):
    return spec(mounts=[{"type": "BIND", "source": "/srv", "target": "/srv", "readonly": readonly}])


ROOT = spec(sandbox="", user="")
NGINX = {"sandbox": "", "user": "", "image": "nginx:1"}


@pytest.mark.parametrize(
    ("caller", "current", "restored", "refused"),
    [
        ("ci", None, spec(port=9000), ""),
        ("ci", None, ROOT, "the default user, root"),
        ("ci", spec(), spec(sandbox=""), "an unconfined host process"),
        ("ci", spec(), spec(user="mail"), "--user mail"),
        ("ci", spec(port=9000), spec(port=8000), "port 8000"),
        ("ci", spec(port=8000), spec(port=8000, dir="/old"), ""),
        ("ci", spec(user=""), ROOT, "an unconfined host process"),
        ("ci", spec(user=""), spec(user="mail"), ""),
        ("ci", spec(groups=["adm", "disk"]), spec(groups=["adm"]), ""),
        ("ci", spec(groups=["adm"]), spec(groups=["adm", "disk"]), "--group"),
        ("ci", bind(readonly=True), bind(readonly=False), "the bind mount of /srv"),
        ("ci", spec(), service(writable_path="/etc").spec, "--writable-path /etc"),
        ("ci", spec(read_only=True), spec(), ""),
        ("operator", None, spec(user="mail"), ""),
        ("operator", spec(), ROOT, "the default user, root"),
        ("operator", ROOT, spec(sandbox="", user="", groups=["adm"]), ""),
        ("operator", ROOT, spec(sandbox="", user="", port=80), "port 80"),
        ("operator", spec(**NGINX | {"image": "nginx:2"}), spec(**NGINX), ""),
        ("operator", spec(**NGINX), ROOT, "the default user, root"),
        ("operator", spec(**NGINX, capability_drop=["ALL"]), spec(**NGINX), "no --cap-drop ALL"),
    ],
    ids=itertools.count(),
)
async def test_rollback(caller, current, restored, refused):
    origin = api.Service.Origin(author=caller, limited=True, grant_ids=[caller])
    async with Store(MemoryBackend(), FakeClock()) as store:
        await add(store, *(Grant.FromString(grant.SerializeToString()) for grant in GRANTS))
        if refused:
            with pytest.raises(RefusedError, match=f"which has {refused}: requires the admin"):
                restores.check(store.view(), restored, current, origin)
            origin.limited = False
        restores.check(store.view(), restored, current, origin)


async def test_root_revision_with_data_requires_an_admin_if_the_stack_has_a_deployer():
    """The deployer could have left a link in the data directory, which root would follow."""
    root = service(container={"user": ""}, sandbox="", data_directory="true").spec
    origin = api.Service.Origin(limited=True)
    async with Store(MemoryBackend(), FakeClock()) as store:
        restores.check(store.view(), root, root, origin)
        await add(store, Grant(id="ci", user="ci", role="DEPLOYER", run_as=["www"]))
        with pytest.raises(RefusedError, match="whose data a deployer may have changed"):
            restores.check(store.view(), root, root, origin)


async def test_writable_path_requires_an_admin_if_a_deployer_can_write_it():
    shared, private = (
        service(container={"user": ""}, writable_path=path).spec for path in ("/srv/a", "/opt")
    )
    origin, limits = api.Service.Origin(limited=True), {"writable_paths": ["/srv"]}
    async with Store(MemoryBackend(), FakeClock()) as store:
        await add(store, Grant(id="ci", user="ci", role="DEPLOYER", run_as=["www"], limits=limits))
        restores.check(store.view(), private, private, origin)
        with pytest.raises(RefusedError, match="whose data a deployer may have changed"):
            restores.check(store.view(), shared, shared, origin)

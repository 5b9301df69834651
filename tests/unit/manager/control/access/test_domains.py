"""The domains, domain port and certificate that a deployer's service may have."""

from random import Random

import pytest

from swarmd import api
from swarmd.api import networks
from swarmd.api.protos.deployments_pb2 import Deployment, StartDeploymentRequest
from swarmd.errors import InvalidArgumentError
from swarmd.rules import labels
from swarmd.rules.networking import domains, listening
from swarmd.store import MemoryBackend, Store
from tests.fakes.clock import FakeClock
from tests.support.objects import builders
from tests.support.objects.store_helpers import add
from tests.unit.manager.control.access.specs import create, grant, refusal, service
from workers.manager.control import domain_checks, service_writes
from workers.manager.control.access import grants, restores
from workers.manager.control.access.permissions import RefusedError

LIMITED = api.Service.Origin(author="ci", limited=True, grant_ids=["ci shop"])


@pytest.fixture
async def store():
    node = builders.node()
    node.description.engine.plugins.add(type="Network", name=networks.NODES)
    held = grant(ports=[9000], domains=["shop.test", "*.pr.test"], secrets=["shared"])
    async with Store(MemoryBackend(), FakeClock()) as store:
        await add(store, builders.cluster(), node, held)
        yield store


def site(names="shop.test", **values):
    return service(**{"domains": names, "auto_port": "auto", **values})


def secret(name, stack, base=""):
    annotations = {"name": name, "labels": {labels.STACK: stack}}
    annotations["labels"] |= {labels.VERSION_OF: base} if base else {}
    return api.Secret(id=name, spec={"annotations": annotations})


async def test_names_must_be_granted(store):
    assert not create(store, site("Shop.test.,a.b.pr.test=other.test,*.pr.test,*.a.pr.test"))
    for name in ("www.shop.test", "*.shop.test", "pr.test", "apr.test"):
        assert f"with domain {name}:" in create(
            store, site(f"shop.test,{name}=shop.test,x.pr.test")
        )


async def test_path_needs_the_grant_and_the_owner_of_its_name(store):
    assert not create(store, site("shop.test/api,a.pr.test/api"))
    assert "with domain bank.test:" in create(store, site("bank.test/a.pr.test"))
    await add(store, service("blog_web", "blog", domains="shop.test,a.pr.test/blog"))
    for entry in ("shop.test/api", "a.pr.test", "a.pr.test/api"):
        with pytest.raises(InvalidArgumentError, match="belongs to stack blog"):
            domain_checks.check(store.view(), [site(entry).spec], api.Service.Origin())


async def test_rollback_adds_only_granted_names(store):
    revoked = site("old.test").spec
    restores.check(store.view(), revoked, revoked, LIMITED)
    with pytest.raises(RefusedError, match=r"domain old\.test"):
        restores.check(store.view(), revoked, site().spec, LIMITED)


async def test_port_on_the_node_network_must_be_granted(store):
    assert not create(store, site(auto_port="", domain_port="9000"))
    assert "port 5432" in create(store, site(auto_port="", domain_port="5432"))


@pytest.mark.parametrize("names", ["", "shop.test"])
def test_manager_replaces_a_port_with_the_reserved_name(names):
    spec = site(names).spec
    forged = {"published_port": 22, "target_port": 22, "publish_mode": api.PortConfig.HOST}
    spec.endpoint.ports.add(name=listening.DOMAIN_PORT_NAME, **forged)
    spec = service_writes.new_service(spec, 0, Random(1)).spec
    expected = api.PortConfig(name=listening.DOMAIN_PORT_NAME, target_port=80)
    assert list(spec.endpoint.ports) == [expected] * bool(names)
    assert not domains.own_ports(spec)


async def test_certificate_must_be_usable_in_every_version(store):
    later = secret("shop_mixed.2", "blog", base="shop_mixed")
    await add(store, secret("shop_tls", "shop"), secret("shop_mixed", "shop"), later)
    await add(store, secret("shared", ""), secret("blog_tls", "blog"))
    for name in ("shop_tls", "shop_later", "shared"):
        assert not create(store, site(domain_certificate=name))
    for name in ("blog_tls", "blog_later", "shop_mixed"):
        assert f"--domain-certificate {name}" in create(store, site(domain_certificate=name))


async def test_certificate_of_another_stack_cannot_be_replaced(store):
    other = service("blog_web", "blog", domains="blog.test", domain_certificate="shop_tls")
    await add(store, secret("shop_tls", "shop"), other)
    rotation = StartDeploymentRequest(action=Deployment.UPDATE_SECRET, subject="shop_tls")
    assert refusal(store, "Deployments.StartDeployment", rotation)
    version = secret("shop_tls.2", "shop", base="shop_tls").spec
    assert refusal(store, "Control.CreateSecret", api.CreateSecretRequest(spec=version))


async def test_conflict_does_not_reveal_the_other_stack(store):
    await add(store, service("blog_web", "blog", domains="shop.test"))
    with pytest.raises(InvalidArgumentError, match="already in use") as caught:
        domain_checks.check(store.view(), [site().spec], LIMITED)
    assert "blog" not in str(caught.value)


async def test_name_is_held_while_an_update_can_roll_back_to_it(store):
    other = service("blog_web", "blog")
    other.previous_spec.CopyFrom(service("blog_web", "blog", domains="shop.test").spec)
    other.spec.update.failure_action = api.UpdateConfig.ROLLBACK
    other.update_status.state = api.UpdateStatus.UPDATING
    await add(store, other)
    with pytest.raises(InvalidArgumentError, match="belongs to stack blog"):
        domain_checks.check(store.view(), [site().spec], api.Service.Origin())


def test_granted_names_are_validated_and_normalized():
    with pytest.raises(InvalidArgumentError, match=r"invalid --domain: .* is a URL"):
        grants.validate(grant(domains=["https://shop.test"]))
    valid = grant(domains=["*.Shop.test."])
    grants.normalize(valid)
    assert grants.describe(valid).endswith("with --domain *.shop.test")

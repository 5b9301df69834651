"""The leader's proxy component over months of simulated time."""

import asyncio
import contextlib
import subprocess
import sys
from collections.abc import AsyncIterator, Callable
from random import Random

import pytest

from swarmd import api
from swarmd.api.protos.proxy_pb2 import Domain, ProxySettings, RenewDomainRequest, Site, SiteTable
from swarmd.common.concurrency import time_limit
from swarmd.errors import FailedPreconditionError, InvalidArgumentError, OutOfSequenceError
from swarmd.store import MemoryBackend, Store
from tests.fakes.clock import FakeClock
from tests.support.objects import builders
from tests.support.objects.store_helpers import add
from tests.support.paths import ROOT
from workers.manager.control import references
from workers.manager.features.proxy import acme_client, certificates, reachability, records, server
from workers.manager.features.proxy.server import ProxyApi
from workers.manager.reports.alerts.detection import observe_domain

DAY, NAME = 86400, "shop.internal"


class Leader:
    def __init__(self, store: Store, clock: FakeClock) -> None:
        self.store, self.clock = store, clock
        self.api = ProxyApi(store, clock, Random("proxy"))

    @property
    def domain(self) -> Domain:
        return self.store.view().domains.get(NAME) or Domain()

    async def enable(self) -> None:
        await self.api.UpdateProxy(ProxySettings(enabled=True), None)

    async def wait(self, condition: Callable[[], object], step: float = 1.0) -> None:
        async with time_limit(30):
            while not condition():
                self.clock.advance(seconds=step)
                await asyncio.sleep(0.001)


@pytest.fixture
async def leader() -> AsyncIterator[Leader]:
    clock = FakeClock()
    async with Store(MemoryBackend(), clock) as store:
        leader = Leader(store, clock)
        running = asyncio.create_task(leader.api.run())
        yield leader
        running.cancel()
        with contextlib.suppress(asyncio.CancelledError):
            await running


async def test_local_certificate_is_renewed_and_finally_deleted(leader: Leader):
    service = builders.service(labels={"swarmd.domains": NAME})
    await add(leader.store, service)
    await leader.enable()
    await leader.wait(lambda: leader.domain.not_after)
    first = leader.domain

    await leader.wait(lambda: leader.domain.not_after > first.not_after, DAY / 4)

    assert 59 < (leader.domain.not_after - first.not_after) / DAY < 70
    await leader.store.update(lambda tx: tx.services.delete(service.id))
    expiry = leader.domain.not_after
    await leader.wait(lambda: not leader.domain.id, DAY)
    assert leader.clock.now() >= expiry
    assert records.read_secret(leader.store.view(), NAME) == b""


async def test_own_certificate_alerts_again_in_its_last_days(leader: Leader):
    now = leader.clock.now()
    pem = certificates.issue_locally(certificates.create_local_ca("other", now), NAME, now)
    labels = {"swarmd.domains": NAME, "swarmd.domain-certificate": "tls"}
    await add(leader.store, builders.secret("tls", data=pem), builders.service(labels=labels))
    await leader.enable()
    alerts = {}

    def has_expired() -> bool:
        for seen in observe_domain(leader.store.view(), leader.domain):
            if not seen.alert.resolved:
                alerts.setdefault(seen.occurrence, seen.alert.message)
        return "-1" in alerts

    await leader.wait(lambda: leader.domain.not_after)
    await leader.wait(has_expired, DAY / 16)

    assert "expires in 20 days" in alerts["7"]
    assert "swarmctl secret update tls" in alerts["7"]
    assert {"3", "2", "1", "0"} <= alerts.keys()


async def fail_orders(leader: Leader, monkeypatch, error: Exception, reach: int = 0) -> list[bytes]:
    """Deploy a name that the CA refuses. The result collects the account key of each order."""
    keys, url = [], "https://ca.test/dir"

    def obtain(settings: ProxySettings, key: bytes, name: str) -> bytes:
        keys.append(key)
        raise error

    async def check(name: str, thumbprint: str) -> int:
        return reach

    monkeypatch.setattr(acme_client, "obtain", obtain)
    monkeypatch.setattr(reachability, "check", check)
    monkeypatch.setattr(leader.api, "_serving", lambda _: [True])
    labels = {"swarmd.domains": NAME, "swarmd.domain-ca": "acme"}
    await add(leader.store, builders.service(labels=labels))
    settings = ProxySettings(enabled=True, acme_directory=url, accepted_directory=url)
    await leader.api.UpdateProxy(settings, None)
    await leader.wait(lambda: leader.domain.error, 0.01)
    return keys


async def test_name_that_only_the_leader_reaches_is_retried_early_once(leader: Leader, monkeypatch):
    error = acme_client.OrderError(f"https://ca.test/unpause?jwt={'x' * 900}")
    orders = await fail_orders(leader, monkeypatch, error, Domain.ALL_ADDRESSES)
    await leader.wait(lambda: len(orders) == 2, 0.1)
    early = leader.domain

    await leader.wait(lambda: len(orders) == 3, 5)

    assert early.reach == Domain.ALL_ADDRESSES
    assert leader.domain.attempted_at - early.attempted_at >= 60
    assert leader.domain.error == str(error)


async def test_deactivated_account_is_replaced(leader: Leader, monkeypatch):
    keys = await fail_orders(leader, monkeypatch, acme_client.DeactivatedError("deactivated"))
    thumbprint = records.site_table(leader.store.view()).thumbprint

    await leader.wait(lambda: len(keys) > 1)

    assert acme_client.thumbprint(keys[0]) != acme_client.thumbprint(keys[1]) == thumbprint


async def test_renewal_on_request_obeys_the_ca(leader: Leader, monkeypatch):
    await fail_orders(leader, monkeypatch, acme_client.OrderError("limited", 5400))
    for name, reason in ((NAME, "try again in 1 h 30 min"), ("other.test", "no service has")):
        with pytest.raises(FailedPreconditionError, match=reason):
            await leader.api.RenewDomain(RenewDomainRequest(name=name), None)


async def test_service_cannot_mount_the_proxys_keys(leader: Leader):
    await leader.enable()
    tx = leader.store.view()
    assert len(tx.secrets) == 2
    for secret in tx.secrets.find():
        reference = {"secret_id": secret.id, "secret_name": secret.spec.annotations.name}
        with pytest.raises(InvalidArgumentError, match="not found"):
            references.check_secrets_exist(tx, api.ContainerSpec(secrets=[reference]))


async def test_proxy_takes_no_port_from_the_mesh(leader: Leader):
    service = builders.service("traefik")
    service.spec.endpoint.ports.add(published_port=443, target_port=443)
    await add(leader.store, service)
    with pytest.raises(FailedPreconditionError, match="service traefik publishes port 443"):
        await leader.enable()


async def test_concurrent_change_is_not_overwritten(leader: Leader):
    await leader.enable()
    with pytest.raises(OutOfSequenceError):
        await leader.enable()


def test_large_table_is_sent_in_parts_and_then_as_changes():
    sites = {f"{n}.test": Site(port=n, certificate=bytes(5000)) for n in range(1, 2001)}
    table = SiteTable(format=1, sites=sites)

    messages = list(server._differences(SiteTable(), table))

    assert max(message.ByteSize() for message in messages) < 2 << 20
    assert [message.more for message in messages] == [True] * (len(messages) - 1) + [False]
    assert sum(len(message.table.sites) for message in messages) == 2000
    changed = SiteTable(format=1, sites=sites | {"1.test": Site(port=9)})
    del changed.sites["2.test"]
    (message,) = server._differences(table, changed)
    assert (list(message.table.sites), list(message.removed)) == (["1.test"], ["2.test"])


def test_node_without_the_proxy_does_not_load_it():
    optional = ("acme", "OpenSSL", "workers.agent.networks.proxy.nginx")
    code = (
        "import sys, workers.agent.__main__, workers.manager.wiring.manager\n"
        f"print([name for name in {optional} if name in sys.modules])"
    )
    assert subprocess.check_output([sys.executable, "-c", code], cwd=ROOT) == b"[]\n"

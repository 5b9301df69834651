"""Tests for the renewal of the manager's certificate."""

import asyncio
from random import Random

import pytest

from swarmd import api
from swarmd.api import times
from swarmd.config import NodeConfig
from swarmd.security.certificates import PUBLIC_FILE, NodeCertificates, new_request
from swarmd.security.root_ca import RootCA
from swarmd.state.state_dir import StateDir, replace_file
from swarmd.store import MemoryBackend, Store
from tests.fakes.clock import FakeClock
from workers.manager.membership.ca.renewal import CertificateRenewer
from workers.manager.membership.ca.requests import request_renewal
from workers.manager.membership.ca.signer import Signer
from workers.manager.membership.startup.bootstrap import bootstrap

DAY = 24 * 3600.0
State = api.IssuanceStatus.State


class Manager:
    """The store, signer and certificate renewer of one manager."""

    def __init__(self, store: Store, state_dir: StateDir, clock: FakeClock) -> None:
        self.store, self.state_dir, self.clock = store, state_dir, clock
        self.renewals: asyncio.Queue[NodeCertificates] = asyncio.Queue()
        self.initial = NodeCertificates.load(state_dir)
        self.signer = Signer(store, clock, Random(1))
        self.renewer = CertificateRenewer(
            store,
            self.signer,
            self.initial,
            state_dir,
            on_change=self.renewals.put_nowait,
            clock=clock,
            rng=Random(1),
        )

    async def run(self) -> None:
        async with asyncio.TaskGroup() as group:
            group.create_task(self.signer.run())
            group.create_task(self.renewer.run())

    async def next(self) -> NodeCertificates:
        async with asyncio.timeout(60):
            return await self.renewals.get()

    async def edit(self, change) -> None:
        def update(tx):
            cluster = tx.clusters.copy(tx.clusters.find()[0].id)
            change(cluster)
            tx.clusters.update(cluster)

        await self.store.update(update)


@pytest.fixture
async def manager(tmp_path):
    clock, state_dir = FakeClock(), StateDir(tmp_path)
    state_dir.make()
    async with Store(MemoryBackend(), clock) as store:
        await bootstrap(store, state_dir, NodeConfig(hostname="h"), clock, Random(1))
        manager = Manager(store, state_dir, clock)
        running = asyncio.create_task(manager.run())
        await clock.wait_sleepers()
        yield manager
        running.cancel()
        await asyncio.gather(running, return_exceptions=True)


async def advance_until_renewed(manager: Manager) -> tuple[float, NodeCertificates]:
    begin = manager.clock.now()
    while manager.renewals.empty():
        manager.clock.advance(seconds=DAY / 2)
        for _ in range(30):
            await asyncio.sleep(0.001)
        assert manager.clock.now() - begin < 90 * DAY
    return manager.clock.now() - begin, manager.renewals.get_nowait()


async def test_renewal_occurs_between_50_and_80_percent_of_validity(manager):
    elapsed, renewed = await advance_until_renewed(manager)
    assert 45 * DAY <= elapsed <= 72.5 * DAY
    assert manager.initial.identity == renewed.identity
    assert manager.initial.key_pem != renewed.key_pem
    assert renewed == NodeCertificates.load(manager.state_dir)


async def test_changed_expiry_applies_to_next_certificate(manager):
    def set_expiry(cluster):
        cluster.spec.ca_config.node_cert_expiry.CopyFrom(times.duration(3600))

    await manager.edit(set_expiry)
    manager.renewer.mark_key_exposed()
    renewed = await manager.next()
    assert 3600 == round(renewed.not_after.timestamp() - manager.clock.now())


async def test_exposed_key_is_replaced_immediately(manager):
    manager.renewer.mark_key_exposed()
    assert manager.initial.key_pem != (await manager.next()).key_pem


async def begin_rotation(manager) -> RootCA:
    next_root = RootCA.create(manager.clock.now())

    def begin(cluster):
        signer = RootCA(cluster.root_ca.ca_cert, cluster.root_ca.ca_key).signer()
        rotation = cluster.root_ca.root_rotation
        rotation.ca_cert, rotation.ca_key = next_root.certificate_pem, next_root.key_pem
        rotation.cross_signed_ca_cert = signer.cross_sign(next_root.certificate_pem)

    await manager.edit(begin)
    return next_root


async def test_certificate_with_lost_key_is_replaced_immediately(manager):
    await begin_rotation(manager)
    csr, _ = new_request()
    await manager.store.update(
        lambda tx: request_renewal(tx, manager.initial.identity.node_id, csr)
    )
    rotated = await manager.next()
    assert 2 == rotated.certificate_pem.count(b"BEGIN CERTIFICATE")
    await asyncio.sleep(0.1)
    assert manager.renewals.empty()


async def test_rotation_renews_certificate_and_then_adopts_root(manager):
    node_id = manager.initial.identity.node_id

    def request_rotation(tx):
        node = tx.nodes.copy(node_id)
        node.certificate.status.state = State.ROTATE
        tx.nodes.update(node)

    def finish_rotation(cluster):
        rotation = api.RootRotation.FromString(cluster.root_ca.root_rotation.SerializeToString())
        cluster.root_ca.CopyFrom(api.RootCA(ca_cert=rotation.ca_cert, ca_key=rotation.ca_key))

    next_root = await begin_rotation(manager)
    await manager.store.update(request_rotation)
    rotated = await manager.next()
    assert manager.initial.root_pem == rotated.root_pem
    assert 2 == rotated.certificate_pem.count(b"BEGIN CERTIFICATE")
    await manager.edit(finish_rotation)
    adopted = await manager.next()
    assert next_root.certificate_pem == adopted.root_pem
    assert rotated.certificate_pem == adopted.certificate_pem
    assert rotated.tls_info().cert_issuer_public_key == adopted.tls_info().cert_issuer_public_key
    assert adopted == NodeCertificates.load(manager.state_dir)


async def test_stale_root_file_is_updated_at_startup(manager):
    """Simulate a crash after the rotation finished but before the root file was saved."""
    await test_rotation_renews_certificate_and_then_adopts_root(manager)
    state_dir, store, clock = manager.state_dir, manager.store, manager.clock
    current = NodeCertificates.load(state_dir)
    replace_file(state_dir.root_ca, manager.initial.root_pem, PUBLIC_FILE)  # the renewer reads it
    await bootstrap(store, state_dir, NodeConfig(hostname="h"), clock, Random(1))
    assert current == NodeCertificates.load(state_dir)


async def run_for(manager, seconds):
    for _ in range(0, seconds, 5):
        manager.clock.advance(seconds=5)
        for _ in range(50):
            await asyncio.sleep(0)
        await manager.clock.wait_sleepers()


async def test_certificate_follows_a_lasting_clock_step_in_either_direction(manager):
    for step in (365 * DAY, -300 * DAY):
        manager.clock.set(seconds=step)
        await run_for(manager, 30)
        assert (await manager.next()).is_valid(manager.clock.now())
    assert manager.renewals.empty()


@pytest.mark.parametrize(("days", "seconds"), [(365, 5), (-365 * 50, 60), (365 * 50, 60)])
async def test_brief_or_implausible_clock_step_keeps_the_certificate(manager, days, seconds):
    manager.clock.set(seconds=days * DAY)
    await run_for(manager, seconds)
    manager.clock.set(seconds=-days * DAY)
    await run_for(manager, 60)
    assert manager.renewals.empty()

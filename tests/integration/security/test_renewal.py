"""Renewal of a worker's certificate against a real CA server."""

import asyncio
import contextlib
import random
import tempfile
import time
from collections.abc import AsyncIterator
from functools import partial
from pathlib import Path

import pytest

from swarmd import api
from swarmd.api.protos.ca_pb2_grpc import CAStub
from swarmd.common.clock import SystemClock
from swarmd.config import NodeConfig
from swarmd.errors import CannotBootError, UnauthenticatedError
from swarmd.rpc.authorize import Authorizer
from swarmd.rpc.server import make_server
from swarmd.security.certificates import NodeCertificates, new_request
from swarmd.security.identity import MANAGER, WORKER, Identity
from swarmd.security.root_ca import RootCA
from swarmd.state.peers_file import Remote
from swarmd.state.state_dir import StateDir
from swarmd.store import MemoryBackend, Store
from tests.support.nodes.cluster import wait
from tests.support.objects import builders
from workers.agent.certificates.enrollment import enroll
from workers.agent.certificates.renewal import Renewal
from workers.agent.common.remotes import Remotes
from workers.common.dialer import Dialer
from workers.manager.membership.ca.server import CAServer
from workers.manager.membership.ca.signer import Signer
from workers.manager.membership.quorum.addresses import AddressBook
from workers.manager.membership.quorum.server import QuorumServicer
from workers.manager.membership.startup.bootstrap import new_cluster

DAY = 86400.0
RNG = random.Random(0)
CLOCK = SystemClock()
ROTATE = api.IssuanceStatus.State.ROTATE


class Swarm:
    """A cluster's store and the address of its CA server."""

    def __init__(self, store: Store, root: RootCA, port: int) -> None:
        self.store = store
        self.root = root
        self.address = f"127.0.0.1:{port}"

    @property
    def cluster(self) -> api.Cluster:
        return self.store.view().clusters.find()[0]

    def node(self, node_id: str) -> api.Node:
        node = self.store.view().nodes.get(node_id)
        assert node is not None
        return node

    def certify(
        self, node_id: str, role: str, *, issued_at: float, lifetime: float
    ) -> NodeCertificates:
        request, key = new_request()
        identity = Identity(node_id, role, self.cluster.id)
        chain = self.root.signer().sign(request, identity, lifetime, issued_at)
        return NodeCertificates.from_pem(self.root.certificate_pem, chain, key)


class SkewedClock(SystemClock):
    """A system clock with a fixed offset."""

    def __init__(self, seconds: float) -> None:
        self._seconds = seconds

    def now(self) -> float:
        return super().now() + self._seconds


@contextlib.asynccontextmanager
async def run_swarm(clock: SystemClock) -> AsyncIterator[Swarm]:
    """Run a CA server that dates its certificates with this clock."""
    root = RootCA.create(clock.now())
    with tempfile.TemporaryDirectory(prefix="swd") as name:
        async with Store(MemoryBackend(), clock) as store:
            cluster = new_cluster(root, NodeConfig(hostname="h"), RNG)
            await store.update(lambda tx: tx.clusters.create(cluster))
            swarm = Swarm(store, root, 0)
            certificates = swarm.certify("manager", MANAGER, issued_at=clock.now(), lifetime=DAY)
            signer, book = Signer(store, clock, RNG), AddressBook(StateDir(Path(name)))
            server = make_server(
                [CAServer(store, signer, RNG), QuorumServicer(book)],
                Authorizer(certificates.identity),
                certificates=certificates,
                clock=CLOCK,
                rng=RNG,
            )
            swarm.address = f"127.0.0.1:{server.listen_remote('127.0.0.1:0')}"
            running = [asyncio.create_task(component.run()) for component in (server, signer)]
            yield swarm
            for task in running:
                task.cancel()
            await asyncio.wait(running)


@pytest.fixture
async def swarm() -> AsyncIterator[Swarm]:
    async with run_swarm(CLOCK) as swarm:
        yield swarm


class Worker:
    """A worker's state directory, certificate and renewal loop."""

    def __init__(self, swarm: Swarm, directory: Path, *, issued_at: float, lifetime: float) -> None:
        self.swarm = swarm
        self.state_dir = StateDir(directory)
        self.state_dir.make()
        self.original = swarm.certify("worker", WORKER, issued_at=issued_at, lifetime=lifetime)
        self.original.save(self.state_dir)
        self.dialer = Dialer(self.state_dir, CLOCK)
        self.renewals: asyncio.Queue[None] = asyncio.Queue()

    def config(self, token: str) -> NodeConfig:
        return NodeConfig(
            hostname="h",
            state_dir=self.state_dir.root,
            join_addr=self.swarm.address,
            join_token=token,
        )

    async def register(self) -> None:
        """Add the node to the cluster's store."""
        node = builders.node("worker", role=api.NodeRole.WORKER)
        node.id = "worker"
        node.certificate.certificate = self.original.certificate_pem
        await self.swarm.store.update(lambda tx: tx.nodes.create(node))

    @contextlib.asynccontextmanager
    async def run_renewal(self, token: str = "", manager_error: str = "") -> AsyncIterator[Renewal]:
        rejoin = partial(enroll, self.config(token), self.state_dir, CLOCK, RNG)
        renewal = Renewal(
            dialer=self.dialer,
            remotes=Remotes(RNG, [Remote("manager", self.swarm.address)]),
            session_channel=lambda: None,
            rejoin=rejoin if token else None,
            on_renewed=lambda: self.renewals.put_nowait(None),
            manager_error=lambda: manager_error,
            clock=CLOCK,
            rng=RNG,
        )
        running = asyncio.create_task(renewal.run())
        try:
            yield renewal
        finally:
            running.cancel()
            await asyncio.wait([running])

    async def wait_renewed(self) -> NodeCertificates:
        """Wait for a renewal and return the certificates on disk."""
        async with asyncio.timeout(60):
            await self.renewals.get()
        certificates = NodeCertificates.load(self.state_dir)
        assert certificates == self.dialer.certificates
        return certificates


@pytest.fixture
async def worker(swarm, tmp_path) -> Worker:
    worker = Worker(swarm, tmp_path, issued_at=time.time(), lifetime=90 * DAY)
    await worker.register()
    return worker


async def test_due_certificate_is_renewed_with_new_key(swarm, tmp_path):
    worker = Worker(swarm, tmp_path, issued_at=time.time() - 81 * DAY, lifetime=90 * DAY)
    await worker.register()
    async with worker.run_renewal():
        certificates = await worker.wait_renewed()
    assert worker.original.identity == certificates.identity
    assert worker.original.key_pem != certificates.key_pem
    assert certificates.not_after.timestamp() > time.time() + 89 * DAY
    assert swarm.node("worker").certificate.certificate == certificates.certificate_pem


async def test_manager_can_request_early_renewal(swarm, worker):
    async with worker.run_renewal() as renewal:
        await asyncio.sleep(0.2)
        assert worker.renewals.empty()
        node = api.Node(id="worker", certificate={"status": {"state": ROTATE}})
        renewal.handle_message(api.SessionMessage(node=node))
        assert worker.original.certificate_pem != (await worker.wait_renewed()).certificate_pem


async def test_additional_root_does_not_trigger_renewal(swarm, worker):
    bundle = swarm.root.certificate_pem + RootCA.create(time.time()).certificate_pem
    async with worker.run_renewal() as renewal:
        renewal.handle_message(api.SessionMessage(RootCA=bundle))
        certificates = await worker.wait_renewed()
        renewal.handle_message(api.SessionMessage(RootCA=bundle))
        await asyncio.sleep(0.2)
    assert (bundle, worker.original.certificate_pem) == (
        certificates.root_pem,
        certificates.certificate_pem,
    )
    assert worker.renewals.empty()


async def test_agent_does_not_renew_manager_certificate(swarm, worker):
    swarm.certify("worker", MANAGER, issued_at=time.time() - 81 * DAY, lifetime=90 * DAY).save(
        worker.state_dir
    )
    await worker.dialer.reload()
    async with worker.run_renewal() as renewal:
        renewal.handle_message(api.SessionMessage(RootCA=b"another"))
        await asyncio.sleep(0.2)
    assert worker.renewals.empty()


async def set_role(swarm: Swarm, role: api.NodeRole.ValueType) -> api.SessionMessage:
    """Change the node's role and return the resulting session message."""

    def change(tx) -> None:
        node = tx.nodes.copy("worker")
        node.role = role
        tx.nodes.update(node)

    await swarm.store.update(change)
    return api.SessionMessage(node=api.Node(id="worker", role=role))


async def test_promoted_worker_gets_manager_certificate(swarm, worker):
    promoted = await set_role(swarm, api.NodeRole.MANAGER)
    async with worker.run_renewal() as renewal:
        renewal.handle_message(promoted)
        assert MANAGER == (await worker.wait_renewed()).identity.role
    assert MANAGER == worker.dialer.role


async def test_promoted_node_without_etcd_stays_worker(swarm, worker):
    promoted = await set_role(swarm, api.NodeRole.MANAGER)
    async with worker.run_renewal(manager_error="its host has no etcd") as renewal:
        renewal.handle_message(promoted)
        first = await worker.wait_renewed()
        assert (MANAGER, WORKER) == (first.identity.role, worker.dialer.role)
        renewal.handle_message(promoted)  # every new session repeats the role
        await asyncio.sleep(0.2)
        assert worker.renewals.empty()
        promoted.node.certificate.status.state = ROTATE
        renewal.handle_message(promoted)
        assert first.certificate_pem != (await worker.wait_renewed()).certificate_pem
    assert WORKER == Dialer(worker.state_dir, CLOCK).role  # persists across agent restarts
    async with worker.run_renewal() as renewal:  # restarted after installing etcd
        renewal.handle_message(promoted)
        await worker.wait_renewed()
    assert MANAGER == Dialer(worker.state_dir, CLOCK).role


async def test_demoted_node_gets_worker_certificate(swarm, worker):
    promoted = await set_role(swarm, api.NodeRole.MANAGER)
    async with worker.run_renewal(manager_error="its host has no etcd") as renewal:
        renewal.handle_message(promoted)
        await worker.wait_renewed()
        renewal.handle_message(await set_role(swarm, api.NodeRole.WORKER))
        assert WORKER == (await worker.wait_renewed()).identity.role
    assert not worker.state_dir.stays_worker.exists()


async def test_ineffective_renewal_backs_off(swarm, tmp_path, monkeypatch, caplog):
    """The certificate remains due, so the loop would spin without a delay."""
    worker = Worker(swarm, tmp_path, issued_at=time.time() - 81 * DAY, lifetime=90 * DAY)
    attempts = []

    async def renew_nothing(_: Renewal) -> None:
        attempts.append(None)

    monkeypatch.setattr(Renewal, "_renew", renew_nothing)
    async with worker.run_renewal():
        await asyncio.to_thread(wait, lambda: "failed to renew the certificate" in caplog.text)
    assert 1 == len(attempts)


async def test_expired_node_rejoins_with_same_id(swarm, tmp_path):
    worker = Worker(swarm, tmp_path, issued_at=time.time() - 2 * DAY, lifetime=DAY)
    await worker.register()
    with pytest.raises(UnauthenticatedError, match=r"expired on .* --join-token"):
        worker.dialer.dial(swarm.address)
    certificates = await enroll(
        worker.config(swarm.cluster.root_ca.join_tokens.worker), worker.state_dir, CLOCK, RNG
    )
    assert "worker" == certificates.identity.node_id
    assert certificates == NodeCertificates.load(worker.state_dir)
    assert not certificates.is_expired(time.time())
    assert 1 == len(swarm.store.view().nodes)


async def test_expired_node_rejoins_after_lost_renewal_response(swarm, tmp_path):
    worker = Worker(swarm, tmp_path, issued_at=time.time() - 2 * DAY, lifetime=DAY)
    await worker.register()
    lost = swarm.certify("worker", WORKER, issued_at=time.time() - 1.2 * DAY, lifetime=DAY)

    def renew(tx) -> None:
        node = tx.nodes.copy("worker")
        node.certificate.certificate = lost.certificate_pem
        tx.nodes.update(node)

    await swarm.store.update(renew)
    token = swarm.cluster.root_ca.join_tokens.worker
    certificates = await enroll(worker.config(token), worker.state_dir, CLOCK, RNG)
    assert "worker" == certificates.identity.node_id
    assert not certificates.is_expired(time.time())
    assert 1 == len(swarm.store.view().nodes)


async def test_running_node_replaces_expired_certificate_using_token(swarm, tmp_path):
    worker = Worker(swarm, tmp_path, issued_at=time.time() - 2 * DAY, lifetime=DAY)
    await worker.register()
    async with worker.run_renewal(swarm.cluster.root_ca.join_tokens.worker):
        assert "worker" == (await worker.wait_renewed()).identity.node_id


async def test_rejoin_requires_valid_token(swarm, tmp_path):
    worker = Worker(swarm, tmp_path, issued_at=time.time() - 2 * DAY, lifetime=DAY)
    await worker.register()
    stale = swarm.cluster.root_ca.join_tokens.worker[:-25] + "0" * 25
    with pytest.raises(CannotBootError, match="it was rotated"):
        await enroll(worker.config(stale), worker.state_dir, CLOCK, RNG)
    assert worker.original == NodeCertificates.load(worker.state_dir)


def prepare_join(swarm: Swarm, directory: Path) -> tuple[NodeConfig, StateDir]:
    state_dir = StateDir(directory)
    state_dir.make()
    token = swarm.cluster.root_ca.join_tokens.worker
    config = NodeConfig(
        hostname="h", state_dir=directory, join_addr=swarm.address, join_token=token
    )
    return config, state_dir


@pytest.mark.parametrize("ahead", [3500.0, -3500.0])
async def test_join_tolerates_an_hour_of_clock_skew(tmp_path, ahead):
    async with run_swarm(SkewedClock(ahead)) as swarm:
        config, state_dir = prepare_join(swarm, tmp_path)
        certificates = await enroll(config, state_dir, CLOCK, RNG)
        assert certificates.is_valid(time.time())
        async with Dialer(state_dir, CLOCK).dial(swarm.address) as channel:
            assert swarm.root.certificate_pem == await fetch_root(channel)


async def fetch_root(channel) -> bytes:
    response = await CAStub(channel).GetRootCACertificate(api.GetRootCACertificateRequest())
    return response.certificate


@pytest.mark.parametrize(
    ("ahead", "message"), [(2 * 3600.0, "is not valid until"), (-2 * DAY, "expired at")]
)
async def test_larger_clock_skew_is_reported(tmp_path, ahead, message):
    async with run_swarm(SkewedClock(ahead)) as swarm:
        config, state_dir = prepare_join(swarm, tmp_path)
        with pytest.raises(
            CannotBootError, match=rf"{message} .* UTC, but the time on this host is"
        ):
            await enroll(config, state_dir, CLOCK, RNG)

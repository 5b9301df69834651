"""Tests for root CA rotation."""

import asyncio
from random import Random

import pytest

from swarmd import api
from swarmd.rules import defaults
from swarmd.security import join_tokens
from swarmd.security.certificates import encode_issuer, parse_chain
from swarmd.security.root_ca import RootCA, digest
from swarmd.store import MemoryBackend, Store
from tests.fakes.clock import START, FakeClock
from tests.support.objects import builders
from workers.manager.membership.ca.rotation import (
    ADOPTION_TIMEOUT_SECONDS,
    BATCH_SIZE,
    PERIOD_SECONDS,
    RootRotation,
)

OLD, NEXT = RootCA.create(START), RootCA.create(START)
State = api.IssuanceStatus.State
ROTATION = api.RootRotation(
    ca_cert=NEXT.certificate_pem,
    ca_key=NEXT.key_pem,
    cross_signed_ca_cert=OLD.signer().cross_sign(NEXT.certificate_pem),
)


@pytest.fixture
def clock():
    return FakeClock()


@pytest.fixture
async def store(clock):
    async with Store(MemoryBackend(), clock) as store:
        yield store


def report_issuer(node: api.Node, root: RootCA) -> api.Node:
    subject, key = encode_issuer(parse_chain(root.certificate_pem)[0])
    node.description.tls_info.cert_issuer_subject = subject
    node.description.tls_info.cert_issuer_public_key = key
    node.certificate.status.state = State.ISSUED
    return node


async def create_cluster(store: Store, nodes: int) -> list[str]:
    members = [report_issuer(builders.node(), OLD) for _ in range(nodes)]
    cluster = api.Cluster(
        id="c1",
        spec=api.ClusterSpec(annotations=api.Annotations(name=defaults.CLUSTER_NAME)),
        root_ca=api.RootCA(
            ca_cert=OLD.certificate_pem, root_rotation=ROTATION, last_forced_rotation=4
        ),
    )
    await store.update(lambda tx: tx.clusters.create(cluster))
    await store.batch([lambda tx, node=node: tx.nodes.create(node) for node in members])
    return [node.id for node in members]


async def change(store: Store, node_id: str, edit) -> None:
    def update(tx):
        node = tx.nodes.copy(node_id)
        edit(node)
        tx.nodes.update(node)

    await store.update(update)


def count_rotating(store: Store) -> int:
    nodes = store.view().nodes.find()
    return sum(node.certificate.status.state == State.ROTATE for node in nodes)


def root_of(store: Store) -> api.RootCA:
    return store.view().clusters.get("c1").root_ca


@pytest.fixture
async def run(store, clock):
    """Provide a function that starts a RootRotation, and stop all instances afterwards."""
    tasks = []

    async def start():
        tasks.append(asyncio.create_task(RootRotation(store, clock, Random(1)).run()))
        await settle()
        return tasks[-1]

    yield start
    for task in tasks:
        task.cancel()
    await asyncio.gather(*tasks, return_exceptions=True)


async def settle() -> None:
    """Run all tasks that are not waiting for the clock."""
    for _ in range(100):
        await asyncio.sleep(0)


async def tick(clock: FakeClock, seconds: float = PERIOD_SECONDS) -> None:
    clock.advance(seconds=seconds)
    await settle()


async def test_nodes_are_rotated_in_batches(store, clock, run):
    await create_cluster(store, BATCH_SIZE + 5)
    await run()
    assert BATCH_SIZE == count_rotating(store)
    await tick(clock)
    assert BATCH_SIZE + 5 == count_rotating(store)
    assert root_of(store).HasField("root_rotation")


async def test_root_changes_after_last_node_reports_new_issuer(store, clock, run):
    first, second = await create_cluster(store, 2)
    await run()
    await change(store, first, lambda node: report_issuer(node, NEXT))
    await tick(clock)
    assert OLD.certificate_pem == root_of(store).ca_cert
    await change(store, second, lambda node: report_issuer(node, NEXT))
    await tick(clock)
    root = root_of(store)
    assert (NEXT.certificate_pem, NEXT.key_pem) == (root.ca_cert, root.ca_key)
    assert (digest(NEXT.certificate_pem), 4) == (root.ca_cert_hash, root.last_forced_rotation)
    assert not root.HasField("root_rotation")
    for token in (root.join_tokens.worker, root.join_tokens.manager):
        assert root.ca_cert_hash == join_tokens.parse(token).root_digest


async def test_removed_node_does_not_block_rotation(store, clock, run):
    (node_id,) = await create_cluster(store, 1)
    await run()
    await store.update(lambda tx: tx.nodes.delete(node_id))
    await tick(clock)
    assert NEXT.certificate_pem == root_of(store).ca_cert


async def test_node_with_pending_request_is_skipped(store, run):
    (node_id,) = await create_cluster(store, 1)

    def start_renewal(node):
        node.certificate.status.state = State.RENEW

    await change(store, node_id, start_renewal)
    await run()
    assert 0 == count_rotating(store)


async def test_node_has_one_minute_to_report_new_certificate(store, clock, run):
    (node_id,) = await create_cluster(store, 1)

    def issue(node, leaf=b"leaf\n"):
        node.certificate.certificate = leaf + ROTATION.cross_signed_ca_cert
        node.certificate.status.state = State.ISSUED

    await change(store, node_id, issue)
    await run()
    assert 0 == count_rotating(store)
    for _ in range(int(ADOPTION_TIMEOUT_SECONDS / PERIOD_SECONDS) + 1):
        await tick(clock)
    assert 1 == count_rotating(store)
    await change(store, node_id, lambda node: issue(node, b"another\n"))
    await tick(clock)
    assert 0 == count_rotating(store), "the timeout restarts for each certificate"


async def test_new_leader_resumes_rotation(store, clock, run):
    first, second = await create_cluster(store, 2)
    killed = await run()
    await change(store, first, lambda node: report_issuer(node, NEXT))
    killed.cancel()
    await change(store, second, lambda node: report_issuer(node, NEXT))
    await run()
    await tick(clock)
    assert NEXT.certificate_pem == root_of(store).ca_cert


async def test_nothing_is_written_without_rotation(store, clock, run):
    await create_cluster(store, 1)
    await run()

    def cancel_rotation(tx):
        cluster = tx.clusters.copy("c1")
        cluster.root_ca.ClearField("root_rotation")
        tx.clusters.update(cluster)

    await store.update(cancel_rotation)
    await tick(clock)
    version = store.version
    await tick(clock, 60.0)
    assert version == store.version

"""Tests for the CA and NodeCA services."""

import asyncio
from random import Random

import pytest

from swarmd import api
from swarmd.api import times
from swarmd.errors import (
    FailedPreconditionError,
    InvalidArgumentError,
    NotFoundError,
    UnavailableError,
)
from swarmd.rpc.authorize import NodeStatus
from swarmd.security.certificates import NodeCertificates, new_request, parse_chain
from swarmd.security.identity import MANAGER, WORKER, Identity
from swarmd.security.rejoin import QUORUM_HEADER
from tests.support.objects import builders
from tests.unit.manager.membership.ca.callers import (
    ANONYMOUS,
    QUORUM_CAPABLE,
    anonymous,
    as_node,
    cluster_of,
    request,
    status,
)
from workers.manager.membership.ca.revocation import current_role
from workers.manager.membership.ca.server import CAServer

State = api.IssuanceStatus.State


async def test_root_certificate_is_public(idle, store):
    response = await idle.GetRootCACertificate(api.GetRootCACertificateRequest(), ANONYMOUS)
    assert cluster_of(store).root_ca.ca_cert == response.certificate


async def test_worker_token_creates_worker(ca, store):
    csr, key = new_request()
    joined = await ca.IssueNodeCertificate(request(store, "worker", csr), ANONYMOUS)
    assert api.NodeSpec.Membership.ACCEPTED == joined.node_membership
    issued = await status(ca, joined.node_id)
    assert State.ISSUED == issued.status.state == issued.certificate.status.state
    assert api.NodeRole.WORKER == issued.certificate.role
    root = cluster_of(store).root_ca.ca_cert
    node = NodeCertificates.from_pem(root, issued.certificate.certificate, key)
    assert Identity(joined.node_id, WORKER, cluster_of(store).id) == node.identity
    assert api.NodeRole.WORKER == store.view().nodes.get(joined.node_id).spec.desired_role


async def test_manager_token_is_rejected_in_single_manager_cluster(store, signer):
    ca = CAServer(store, signer, Random(3), lambda: "there is no etcd")
    with pytest.raises(FailedPreconditionError, match="there is no etcd"):
        await ca.IssueNodeCertificate(request(store, "manager"), ANONYMOUS)
    assert 0 == len(store.view().nodes)


async def test_manager_token_requires_quorum_support(ca, store):
    with pytest.raises(FailedPreconditionError, match="only swarmd nodes can join as managers"):
        await ca.IssueNodeCertificate(request(store, "manager"), ANONYMOUS)
    joined = await ca.IssueNodeCertificate(request(store, "manager"), QUORUM_CAPABLE)
    assert api.NodeRole.MANAGER == store.view().nodes.get(joined.node_id).role


async def test_node_without_etcd_can_only_join_as_worker(ca, store):
    without_etcd = anonymous(b"", (QUORUM_HEADER, "there is no etcd on PATH"))
    with pytest.raises(FailedPreconditionError, match="manager: there is no etcd on PATH"):
        await ca.IssueNodeCertificate(request(store, "manager"), without_etcd)
    assert 0 == len(store.view().nodes)
    joined = await ca.IssueNodeCertificate(request(store, "worker"), without_etcd)
    assert api.NodeRole.WORKER == store.view().nodes.get(joined.node_id).role


async def test_join_request_sets_availability(ca, store):
    join_request = request(store, "worker", availability=api.NodeSpec.Availability.DRAIN)
    joined = await ca.IssueNodeCertificate(join_request, ANONYMOUS)
    node = store.view().nodes.get(joined.node_id)
    assert api.NodeSpec.Availability.DRAIN == node.spec.availability


@pytest.mark.parametrize("token", ["", "x", "SWMTKN-1-" + "0" * 50 + "-" + "0" * 25, "tökén"])
async def test_invalid_token_is_rejected(ca, store, token):
    with pytest.raises(InvalidArgumentError, match="valid join token"):
        await ca.IssueNodeCertificate(request(store, token), ANONYMOUS)
    assert 0 == len(store.view().nodes)


@pytest.mark.parametrize(
    ("field", "value"), [("csr", b""), ("csr", b"x" * 65_537), ("availability", 77)]
)
async def test_invalid_request_error_names_field(ca, store, field, value):
    with pytest.raises(InvalidArgumentError, match=f"^{field}: "):
        await ca.IssueNodeCertificate(request(store, "worker", **{field: value}), ANONYMOUS)
    assert 0 == len(store.view().nodes)


async def test_malformed_csr_is_accepted_and_then_fails(ca, store):
    joined = await ca.IssueNodeCertificate(request(store, "worker", csr=b"garbage"), ANONYMOUS)
    failed = await status(ca, joined.node_id)
    assert State.FAILED == failed.status.state
    assert "not a certificate request" in failed.status.err
    assert b"" == failed.certificate.certificate


async def test_authenticated_request_renews_certificate(ca, store):
    joined = await ca.IssueNodeCertificate(request(store, "worker"), ANONYMOUS)
    first = await status(ca, joined.node_id)
    renewed = await ca.IssueNodeCertificate(request(store), as_node(joined.node_id))
    assert joined.node_id == renewed.node_id
    second = await status(ca, joined.node_id)
    assert State.ISSUED == second.status.state
    assert first.certificate.certificate != second.certificate.certificate


async def test_renewal_uses_current_role(ca, store):
    node = builders.node(role=api.NodeRole.MANAGER)
    await store.update(lambda tx: tx.nodes.create(node))
    await ca.IssueNodeCertificate(request(store), as_node(node.id, WORKER))
    issued = await status(ca, node.id)
    subject = parse_chain(issued.certificate.certificate)[0].subject.rfc4514_string()
    assert f"CN={node.id},OU=swarm-manager,O={cluster_of(store).id}" == subject


async def test_unknown_node_cannot_renew(ca, store):
    with pytest.raises(NotFoundError, match="node gone not found"):
        await ca.IssueNodeCertificate(request(store, "worker"), as_node("gone"))


async def test_changed_expiry_applies_to_next_certificate(ca, store, clock):
    def change(tx):
        cluster = tx.clusters.copy(cluster_of(store).id)
        cluster.spec.ca_config.node_cert_expiry.CopyFrom(times.duration(7200))
        tx.clusters.update(cluster)

    await store.update(change)
    joined = await ca.IssueNodeCertificate(request(store, "worker"), ANONYMOUS)
    issued = await status(ca, joined.node_id)
    end = parse_chain(issued.certificate.certificate)[0].not_valid_after_utc
    assert clock.now() + 7200 == end.timestamp()


async def test_pending_requests_are_signed_at_startup(idle, store, signer):
    responses = [
        await idle.IssueNodeCertificate(request(store, "worker"), ANONYMOUS) for _ in range(3)
    ]
    running = asyncio.create_task(signer.run())
    await asyncio.sleep(0)
    states = [(await status(idle, response.node_id)).status.state for response in responses]
    running.cancel()
    assert [State.ISSUED] * 3 == states


async def test_requests_are_committed_in_one_batch(idle, store, signer):
    responses = [
        await idle.IssueNodeCertificate(request(store, "worker"), ANONYMOUS) for _ in range(100)
    ]
    before = store.version
    running = asyncio.create_task(signer.run())
    await asyncio.sleep(0)
    for response in responses:
        await status(idle, response.node_id)
    running.cancel()
    assert 1 == store.version - before


async def test_unaccepted_node_stays_pending(idle, store, signer):
    pending = builders.node(
        spec=api.NodeSpec(membership=api.NodeSpec.Membership.PENDING),
        certificate=api.Certificate(
            csr=new_request()[0], status=api.IssuanceStatus(state=State.PENDING)
        ),
    )
    await store.update(lambda tx: tx.nodes.create(pending))
    running = asyncio.create_task(signer.run())
    joined = await idle.IssueNodeCertificate(request(store, "worker"), ANONYMOUS)
    await status(idle, joined.node_id)
    running.cancel()
    node = store.view().nodes.get(pending.id)
    assert State.PENDING == node.certificate.status.state


async def test_status_of_unknown_node_is_not_found(ca):
    with pytest.raises(NotFoundError):
        await status(ca, "nobody")


async def test_status_requires_node_id(ca):
    with pytest.raises(InvalidArgumentError, match="node_id"):
        await status(ca, "")


async def test_status_fails_without_running_signer(idle, store):
    joined = await idle.IssueNodeCertificate(request(store, "worker"), ANONYMOUS)
    with pytest.raises(UnavailableError):
        await status(idle, joined.node_id)


async def test_wait_fails_when_node_is_removed(ca, store):
    node = builders.node(
        spec=api.NodeSpec(membership=api.NodeSpec.Membership.PENDING),
        certificate=api.Certificate(status=api.IssuanceStatus(state=State.PENDING)),
    )
    await store.update(lambda tx: tx.nodes.create(node))
    await asyncio.sleep(0)
    waiting = asyncio.create_task(status(ca, node.id))
    await asyncio.sleep(0)
    await store.update(lambda tx: tx.nodes.delete(node.id))
    with pytest.raises(NotFoundError):
        await waiting


async def test_wait_fails_when_signer_stops(store, signer):
    node = builders.node(
        certificate=api.Certificate(status=api.IssuanceStatus(state=State.UNKNOWN))
    )
    await store.update(lambda tx: tx.nodes.create(node))
    running = asyncio.create_task(signer.run())
    await asyncio.sleep(0)
    waiting = asyncio.create_task(signer.wait_final(node.id))
    await asyncio.sleep(0)
    running.cancel()
    with pytest.raises(UnavailableError):
        await waiting


async def test_signing_is_retried_after_invalid_root_key(idle, store, signer, clock):
    valid_key = cluster_of(store).root_ca.ca_key

    def set_key(key):
        def change(tx):
            cluster = tx.clusters.copy(cluster_of(store).id)
            cluster.root_ca.ca_key = key
            tx.clusters.update(cluster)

        return store.update(change)

    await set_key(b"garbage")
    joined = await idle.IssueNodeCertificate(request(store, "worker"), ANONYMOUS)
    running = asyncio.create_task(signer.run())
    await clock.wait_sleepers()
    waiting = asyncio.create_task(status(idle, joined.node_id))
    await set_key(valid_key)
    clock.advance(seconds=10)
    issued = await waiting
    running.cancel()
    assert State.ISSUED == issued.status.state


async def test_unlock_key_is_empty_without_autolock(idle, store):
    response = await idle.GetUnlockKey(api.GetUnlockKeyRequest(), as_node("m", MANAGER))
    assert b"" == response.unlock_key
    assert cluster_of(store).meta.version == response.version


async def test_current_role_comes_from_store(store):
    def change(tx):
        cluster = tx.clusters.copy(cluster_of(store).id)
        cluster.blacklisted_certificates["removed"].expiry.CopyFrom(times.timestamp(1))
        tx.clusters.update(cluster)
        for name, role in (("m", api.NodeRole.MANAGER), ("w", 0), ("removed", 1)):
            tx.nodes.create(api.Node(id=name, role=role))

    await store.update(change)
    names = ("m", "w", "removed", "never there")
    roles = [current_role(store, name) for name in names]
    assert [NodeStatus.MANAGER, NodeStatus.WORKER, NodeStatus.REMOVED, NodeStatus.UNKNOWN] == roles

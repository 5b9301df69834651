"""Tests for rejoining with the same node ID after the certificate has expired."""

import pytest

from swarmd.errors import FailedPreconditionError, InvalidArgumentError
from swarmd.security.certificates import new_request
from swarmd.security.identity import WORKER, Identity
from swarmd.security.rejoin import make_rejoin_request
from swarmd.security.root_ca import RootCA
from tests.unit.manager.ca.callers import ANONYMOUS, JoinedWorker, cluster_of, request, status
from workers.manager.ca.requests import request_renewal


@pytest.fixture
async def joined(ca, store):
    return await JoinedWorker(ca, store).join()


async def test_node_rejoins_after_lost_renewals(joined, store):
    await joined.lose_renewal()
    await joined.lose_renewal()
    assert joined.node_id == await joined.rejoin()
    assert 1 == len(store.view().nodes)


async def test_node_rejoins_while_renewal_is_pending(joined, store, ca):
    await store.update(lambda tx: request_renewal(tx, joined.node_id, new_request()[0]))
    assert joined.node_id == await joined.rejoin()


async def test_superseded_key_is_rejected(joined, clock, ca):
    clock.advance(seconds=91 * 24 * 3600)
    await joined.lose_renewal()
    with pytest.raises(FailedPreconditionError, match="has been issued a newer certificate"):
        await joined.rejoin()


async def test_invalid_proof_is_rejected_without_creating_node(joined, ca, store):
    await joined.lose_renewal()
    other = await JoinedWorker(ca, store).join()
    foreign = RootCA.create(0).signer()
    identity = Identity(joined.node_id, WORKER, cluster_of(store).id)
    forged = foreign.sign(make_rejoin_request(joined.node_id, joined.key), identity, 3600, 0)
    claims = [
        {"key": new_request()[1]},
        {"old_certificate": b""},
        {"old_certificate": b"garbage"},
        {"old_certificate": forged},
        {"old_certificate": other.old_certificate},
        {"old_certificate": other.old_certificate, "key": other.key},
    ]
    for claim in claims:
        with pytest.raises(FailedPreconditionError, match="swarmd leave"):
            await joined.rejoin(**claim)
    assert 2 == len(store.view().nodes)


async def test_deleted_node_gets_new_id(joined, store):
    await store.update(lambda tx: tx.nodes.delete(joined.node_id))
    assert joined.node_id != await joined.rejoin()


async def test_node_rejoins_with_its_last_key(ca, store):
    csr, key = new_request()
    joined = await ca.IssueNodeCertificate(request(store, "worker", csr), ANONYMOUS)
    await status(ca, joined.node_id)
    rejoin = request(store, "worker", make_rejoin_request(joined.node_id, key))
    assert joined.node_id == (await ca.IssueNodeCertificate(rejoin, ANONYMOUS)).node_id
    issued = await status(ca, joined.node_id)
    assert rejoin.csr == issued.certificate.csr
    assert 1 == len(store.view().nodes)


async def test_rejoin_requires_valid_token(ca, store):
    csr, key = new_request()
    joined = await ca.IssueNodeCertificate(request(store, "worker", csr), ANONYMOUS)
    await status(ca, joined.node_id)
    rejoin = request(store, "stale", make_rejoin_request(joined.node_id, key))
    with pytest.raises(InvalidArgumentError, match="valid join token"):
        await ca.IssueNodeCertificate(rejoin, ANONYMOUS)

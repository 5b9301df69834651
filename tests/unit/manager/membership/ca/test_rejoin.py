"""Tests for rejoining with the same node ID after the certificate has expired."""

import pytest

from swarmd.errors import FailedPreconditionError, InvalidArgumentError
from swarmd.security.certificates import new_request, parse_chain
from swarmd.security.identity import WORKER, Identity
from swarmd.security.rejoin import make_rejoin_request
from swarmd.security.root_ca import EARLIEST_TRUE_TIME, RootCA
from tests.unit.manager.membership.ca.callers import (
    ANONYMOUS,
    JoinedWorker,
    anonymous,
    cluster_of,
    request,
    status,
)
from workers.manager.membership.ca.requests import request_renewal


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


DAY = 86400.0
TRUE_TIME = EARLIEST_TRUE_TIME + 1000 * DAY


def set_time(clock, now):
    clock.set(seconds=now - clock.now())


async def recover(worker, *, key=b"", certificate=b""):
    """Request a certificate without a token, and return it."""
    csr = make_rejoin_request(worker.node_id, key or worker.key)
    context = anonymous(certificate or worker.old_certificate)
    await worker.ca.IssueNodeCertificate(request(worker.store, "", csr), context)
    return (await status(worker.ca, worker.node_id)).certificate.certificate


def start_of(pem):
    return parse_chain(pem)[0].not_valid_before_utc.timestamp() + 3600


@pytest.mark.parametrize("wrong_time", [0.0, TRUE_TIME + 7200, TRUE_TIME + 365 * DAY])
async def test_certificate_from_a_wrong_clock_is_replaced_without_a_token(
    ca, store, clock, wrong_time
):
    set_time(clock, wrong_time)
    worker = await JoinedWorker(ca, store).join()
    set_time(clock, TRUE_TIME)
    await recover(worker)  # the response is lost
    assert TRUE_TIME == start_of(await recover(worker))


async def test_replacement_under_a_clock_that_was_set_back_is_replaced_too(ca, store, clock):
    set_time(clock, TRUE_TIME)
    worker = await JoinedWorker(ca, store).join()
    set_time(clock, TRUE_TIME - 365 * DAY)
    misdated = await recover(worker)
    set_time(clock, TRUE_TIME)
    assert TRUE_TIME == start_of(await recover(worker, certificate=misdated))


@pytest.mark.parametrize(
    ("issued_at", "elapsed", "now"),
    [
        (TRUE_TIME, 0, TRUE_TIME),  # valid
        (TRUE_TIME, 91 * DAY, TRUE_TIME + 91 * DAY),  # expired
        (TRUE_TIME, 0, TRUE_TIME + 91 * DAY),  # expired while the manager was suspended
        (0, 91 * DAY, TRUE_TIME),  # misdated, but expired too
        (TRUE_TIME, 0, 0),  # the manager's clock is the wrong one
    ],
)
async def test_other_certificates_need_a_token(ca, store, clock, *, issued_at, elapsed, now):
    set_time(clock, issued_at)
    worker = await JoinedWorker(ca, store).join()
    clock.advance(seconds=elapsed)
    set_time(clock, now)
    with pytest.raises(InvalidArgumentError, match="valid join token"):
        await recover(worker)


async def test_misdated_certificate_is_only_replaced_for_a_member_with_its_key(ca, store, clock):
    set_time(clock, TRUE_TIME + 365 * DAY)
    worker, renewed, removed = [await JoinedWorker(ca, store).join() for _ in range(3)]
    await renewed.lose_renewal()
    await store.update(lambda tx: tx.nodes.delete(removed.node_id))
    identity = Identity(worker.node_id, WORKER, cluster_of(store).id)
    csr = make_rejoin_request(worker.node_id, worker.key)
    foreign = RootCA.create(0).signer().sign(csr, identity, 3600, clock.now())
    set_time(clock, TRUE_TIME)
    for node, claim in [
        (worker, {"key": new_request()[1]}),
        (worker, {"certificate": foreign}),
        (worker, {"certificate": b"garbage"}),
        (worker, {"certificate": renewed.old_certificate, "key": renewed.key}),
        (renewed, {}),
        (removed, {}),
    ]:
        with pytest.raises(InvalidArgumentError, match="valid join token"):
            await recover(node, **claim)

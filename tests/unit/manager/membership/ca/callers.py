"""Requests and caller contexts for the CA tests."""

import asyncio
from types import SimpleNamespace

from swarmd import api
from swarmd.security.certificates import new_request
from swarmd.security.identity import WORKER, Caller
from swarmd.security.rejoin import PREVIOUS_CERTIFICATE_HEADER, QUORUM_HEADER, make_rejoin_request


def anonymous(old_certificate: bytes = b"", *extra: tuple[str, str]):
    """Return the context of an unauthenticated caller, optionally with its old certificate."""
    metadata = ((PREVIOUS_CERTIFICATE_HEADER, old_certificate),) if old_certificate else ()
    return SimpleNamespace(
        caller=Caller("", "", "", "10.0.0.1:1", local=False),
        invocation_metadata=lambda: (*metadata, *extra),
    )


ANONYMOUS = anonymous()
QUORUM_CAPABLE = anonymous(b"", (QUORUM_HEADER, "yes"))


def cluster_of(store):
    (cluster,) = store.view().clusters.find()
    return cluster


def as_node(node_id, role=WORKER):
    return SimpleNamespace(caller=Caller(node_id, role, "c", "10.0.0.1:1", local=False))


def request(store, token="", csr=None, **fields):
    csr = new_request()[0] if csr is None else csr
    tokens = cluster_of(store).root_ca.join_tokens
    token = getattr(tokens, token, token)
    return api.IssueNodeCertificateRequest(csr=csr, token=token, **fields)


async def status(ca, node_id):
    message = api.NodeCertificateStatusRequest(node_id=node_id)
    async with asyncio.timeout(60):
        return await ca.NodeCertificateStatus(message, ANONYMOUS)


class JoinedWorker:
    """A worker that has joined. `lose_renewal` renews its certificate but discards the result."""

    def __init__(self, ca, store):
        self.ca, self.store = ca, store
        self.node_id, self.key, self.old_certificate = "", b"", b""

    async def join(self):
        csr, self.key = new_request()
        message = request(self.store, "worker", csr)
        self.node_id = (await self.ca.IssueNodeCertificate(message, ANONYMOUS)).node_id
        self.old_certificate = (await status(self.ca, self.node_id)).certificate.certificate
        return self

    async def lose_renewal(self):
        message = request(self.store)
        await self.ca.IssueNodeCertificate(message, as_node(self.node_id))
        await status(self.ca, self.node_id)

    async def rejoin(self, old_certificate=None, key=b"", name=""):
        csr = make_rejoin_request(name or self.node_id, key or self.key)
        message = request(self.store, "worker", csr)
        context = anonymous(self.old_certificate if old_certificate is None else old_certificate)
        return (await self.ca.IssueNodeCertificate(message, context)).node_id

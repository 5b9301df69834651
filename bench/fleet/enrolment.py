"""Obtain a node certificate with a join token, as a real node does."""

import asyncio
from random import Random
from typing import Any

import grpc
from grpc import aio

from swarmd import api
from swarmd.api.protos.ca_pb2_grpc import NodeCAStub
from swarmd.common.backoff import Backoff
from swarmd.common.logs import fields, get_logger
from swarmd.rpc.channel import dial_to_join, fetch_root
from swarmd.security import join_tokens
from swarmd.security.certificates import NodeCertificates, new_request

log = get_logger(__name__)
_RPC_TIMEOUT = 60.0  # generous, because hundreds of nodes join at the same time
_MAX_RETRIES = 10


async def enrol(address: str, token: str, rng: Random, root_pem: bytes = b"") -> NodeCertificates:
    """Register a new node and return its certificates.

    The root CA is fetched unless `root_pem` is set. Like a real node, this retries if the manager
    is too busy to accept the connection. Raises AioRpcError or SwarmError if the manager is
    unreachable or rejects the request.
    """
    root = root_pem or await fetch_root_ca(address, token)
    csr, key_pem = new_request()
    backoff = Backoff(0.1, 8.0, rng)
    while True:
        try:
            certificate = await _request_certificate(address, token, root, csr)
        except aio.AioRpcError as error:
            if error.code() != grpc.StatusCode.UNAVAILABLE or backoff.failures == _MAX_RETRIES:
                raise
            delay = backoff.next()
            details = fields(reason=error.details(), retry_in=delay)
            log.info("a simulated node could not enrol", extra=details)
            await asyncio.sleep(delay)
        else:
            return NodeCertificates.from_pem(root, certificate, key_pem)


async def _request_certificate(address: str, token: str, root: bytes, csr: bytes) -> bytes:
    async with dial_to_join(address, root) as channel:
        stub: Any = NodeCAStub(channel)
        issued = await stub.IssueNodeCertificate(
            api.IssueNodeCertificateRequest(csr=csr, token=token), timeout=_RPC_TIMEOUT
        )
        response = await stub.NodeCertificateStatus(
            api.NodeCertificateStatusRequest(node_id=issued.node_id), timeout=_RPC_TIMEOUT
        )
    return bytes(response.certificate.certificate)


async def fetch_root_ca(address: str, token: str) -> bytes:
    """Fetch the cluster's root CA and verify it against the token's digest."""
    return await fetch_root(address, join_tokens.parse(token).root_digest)

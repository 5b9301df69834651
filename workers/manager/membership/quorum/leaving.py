"""Cleanup for a manager that was demoted or must rejoin the quorum."""

import asyncio
from collections.abc import Callable
from typing import Final

from grpc import aio

from swarmd import api
from swarmd.api.protos.ca_pb2_grpc import NodeCAStub
from swarmd.common.logs import fields, get_logger
from swarmd.errors import UnavailableError
from swarmd.ipc.messages import CertificateRenewed, Quorum, UnlockKey, Up
from swarmd.rpc.channel import dial_manager
from swarmd.rpc.errors import from_rpc_error
from swarmd.security import data_key
from swarmd.security.certificates import NodeCertificates, new_request
from swarmd.security.identity import MANAGER
from swarmd.state.quorum_file import discard
from swarmd.state.state_dir import StateDir

log = get_logger(__name__)
_CALL_TIMEOUT_SECONDS: Final = 10.0


async def discard_membership(state_dir: StateDir, report: Callable[[Up], None]) -> None:
    """Delete the local etcd state and notify the parent. Raises OSError."""
    await asyncio.to_thread(discard, state_dir.etcd)
    report(Quorum(shared=False))


async def become_worker(address: str, state_dir: StateDir, report: Callable[[Up], None]) -> None:
    """Obtain a worker certificate from the manager at `address` and pass it to the agent.

    The parent then stops this process. Raises UnavailableError if the call should be retried.
    """
    current = await asyncio.to_thread(NodeCertificates.load, state_dir)
    csr, key = new_request()
    chain = await _request_certificate(address, current, csr)
    renewed = NodeCertificates.from_pem(current.root_pem, chain, key)
    if renewed.identity.role == MANAGER:
        raise UnavailableError("the new certificate still has the manager role")
    await asyncio.to_thread(renewed.save, state_dir)
    await asyncio.to_thread(data_key.discard, state_dir.node_key)
    report(UnlockKey(""))
    log.info("this node is now a worker", extra=fields(by=address))
    report(CertificateRenewed())


async def _request_certificate(address: str, current: NodeCertificates, csr: bytes) -> bytes:
    request = api.IssueNodeCertificateRequest(csr=csr)
    status = api.NodeCertificateStatusRequest(node_id=current.identity.node_id)
    channel = dial_manager(address, current)
    try:
        stub = NodeCAStub(channel)
        await stub.IssueNodeCertificate(request, timeout=_CALL_TIMEOUT_SECONDS)
        response = await stub.NodeCertificateStatus(status, timeout=_CALL_TIMEOUT_SECONDS)
    except aio.AioRpcError as error:
        raise from_rpc_error(error) from error
    finally:
        await channel.close(None)
    issued = response.certificate
    if response.status.state != api.IssuanceStatus.State.ISSUED or issued.csr != csr:
        reason = response.status.err or "another request replaced this one"
        raise UnavailableError(f"certificate was not issued: {reason}")
    return bytes(issued.certificate)

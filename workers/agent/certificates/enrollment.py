"""Request node certificates from the cluster's CA.

To join, a node downloads the root CA, verifies it against the digest in the join token, submits a
signing request with the token, and polls until the certificate is issued. Renewals use the same
calls, authenticated with the current certificate.

A node whose certificate expired while it was offline joins again. It keeps its identity, because
its request contains the node ID and is signed with the previously certified key.
"""

import asyncio
from collections.abc import Awaitable, Callable
from dataclasses import dataclass, field, replace
from random import Random
from typing import Final, TypeVar

from grpc import aio

from swarmd import api
from swarmd.api.enums import enum_name
from swarmd.api.protos.ca_pb2_grpc import NodeCAStub
from swarmd.api.protos.quorum_pb2 import JoinQuorumRequest
from swarmd.api.protos.quorum_pb2_grpc import QuorumStub
from swarmd.common.backoff import Backoff
from swarmd.common.clock import Clock
from swarmd.common.logs import fields, get_logger
from swarmd.config import NodeConfig
from swarmd.errors import (
    CannotBootError,
    FailedPreconditionError,
    InvalidArgumentError,
    Status,
    SwarmError,
    UnauthenticatedError,
    UnavailableError,
)
from swarmd.rpc.channel import JoinDialer, dial_to_join, fetch_root
from swarmd.rpc.errors import from_rpc_error
from swarmd.rpc.tunnel import Tunnels
from swarmd.security import join_tokens
from swarmd.security.certificates import BadCertificateError, NodeCertificates, new_request
from swarmd.security.identity import MANAGER
from swarmd.security.join_tokens import JoinToken
from swarmd.security.rejoin import (
    ETCD_HEADER,
    PREVIOUS_CERTIFICATE_HEADER,
    QUORUM_HEADER,
    SUPPORTS_QUORUM,
    make_rejoin_request,
)
from swarmd.security.tls import manager_context
from swarmd.state.state_dir import StateDir, remove_file
from swarmd.system.etcd_program import etcd_unavailable_reason, find_etcd

log = get_logger(__name__)

_MAX_ATTEMPTS: Final = 5
_RETRY_SECONDS: Final = 2.0
_RPC_TIMEOUT: Final = 5.0
_MIN_POLL_SECONDS: Final = 1.0
_MAX_POLL_SECONDS: Final = 30.0
_TRANSIENT: Final = frozenset({Status.UNAVAILABLE, Status.DEADLINE_EXCEEDED, Status.ABORTED})
_State = api.IssuanceStatus.State
_T = TypeVar("_T")

INCOMPATIBLE_MANAGERS: Final = (
    "this node cannot be a manager: the cluster's managers do not run swarmd and cannot form a"
    " quorum with it"
)


@dataclass(frozen=True, slots=True)
class Request:
    """A certificate request and its private key. The key is never sent."""

    csr: bytes
    key_pem: bytes = field(repr=False)
    token: str = field(default="", repr=False)
    availability: str = "active"
    expired_certificate: bytes = b""
    """The previous certificate, if the node is rejoining."""
    manager_error: str = ""
    """The reason why this node cannot be a manager, or an empty string if it can."""
    etcd_version: str = ""
    """The installed etcd version, if the node can be a manager."""


async def enroll(
    config: NodeConfig, state_dir: StateDir, clock: Clock, rng: Random
) -> NodeCertificates:
    """Join the configured cluster and save the new certificates.

    Raise CannotBootError for failures that a retry would not fix.
    """
    token, address = _parse_token(config.join_token), config.join_addr
    previous = await asyncio.to_thread(_load_previous, state_dir)
    log.info("joining", extra=fields(manager=address))
    dial = _make_dialer(Tunnels())
    root = await _retry(lambda: fetch_root(address, token.root_digest, dial), address, clock)
    manager_error = await asyncio.to_thread(etcd_unavailable_reason, config.store)
    etcd = "" if manager_error else (await asyncio.to_thread(find_etcd)).version
    request = replace(
        _build_request(config, previous), manager_error=manager_error, etcd_version=etcd
    )
    try:
        async with dial(address, root) as channel:
            node_id = await _retry(lambda: issue(channel, request), address, clock)
            chain = await wait_issued(channel, node_id, request.csr, clock, rng)
            certificates = NodeCertificates.from_pem(root, chain, request.key_pem)
            is_compatible = certificates.identity.role != MANAGER or await _retry(
                lambda: accepts_swarmd_managers(channel), address, clock
            )
    except CannotBootError:
        raise
    except SwarmError as error:
        raise _join_error(error, address) from error
    if not is_compatible:
        # Unless the new node is removed, it blocks the cluster's next root CA rotation.
        remove = f"docker node rm --force {certificates.identity.node_id}"
        raise CannotBootError(
            f"{INCOMPATIBLE_MANAGERS}. Run `{remove}` on a manager, then join with the worker token"
        )
    _check_same_cluster(certificates, previous)
    await _save(certificates, state_dir)
    identity = certificates.identity
    if previous is not None and previous.identity.node_id != identity.node_id:
        log.warning(
            "this node was no longer a cluster member; joined under a new node ID",
            extra=fields(before=previous.identity.node_id),
        )
    log.info("joined", extra=fields(cluster=identity.cluster_id, node=identity.node_id))
    return certificates


async def replace_misdated(
    address: str, current: NodeCertificates, clock: Clock, rng: Random
) -> bytes:
    """Request a certificate for the current key without a token, and return its PEM chain.

    Raise SwarmError unless the manager finds that a wrong clock dated the current certificate.
    """
    node_id = current.identity.node_id
    csr = make_rejoin_request(node_id, current.key_pem)
    request = Request(csr, current.key_pem, expired_certificate=current.certificate_pem)
    async with dial_to_join(address, current.root_pem) as channel:
        await issue(channel, request)
        return await wait_issued(channel, node_id, csr, clock, rng)


def _make_dialer(tunnels: Tunnels) -> JoinDialer:
    return lambda address, root: tunnels.channel(
        address, lambda: dial_to_join(address, root), lambda: manager_context(root)
    )


async def issue(channel: aio.Channel, request: Request) -> str:
    """Submit a certificate request and return the ID of the new or existing node."""
    availability = api.NodeSpec.Availability.Value(request.availability.upper())
    message = api.IssueNodeCertificateRequest(
        csr=request.csr, token=request.token, availability=availability
    )
    quorum_support = (
        request.manager_error.encode("ascii", "backslashreplace").decode() or SUPPORTS_QUORUM
    )
    metadata: list[tuple[str, str | bytes]] = [(QUORUM_HEADER, quorum_support)]
    if request.etcd_version:
        metadata.append((ETCD_HEADER, request.etcd_version))
    if request.expired_certificate:
        metadata.append((PREVIOUS_CERTIFICATE_HEADER, request.expired_certificate))
    try:
        response = await NodeCAStub(channel).IssueNodeCertificate(
            message, timeout=_RPC_TIMEOUT, metadata=metadata
        )
    except aio.AioRpcError as error:
        raise from_rpc_error(error) from error
    return str(response.node_id)


async def accepts_swarmd_managers(channel: aio.Channel) -> bool:
    """Return whether a swarmd manager can join this manager's quorum.

    SwarmKit managers do not implement the quorum service. Raise SwarmError on transient errors.
    """
    try:
        await QuorumStub(channel).Join(JoinQuorumRequest(), timeout=_RPC_TIMEOUT)
    except aio.AioRpcError as rpc_error:
        error = from_rpc_error(rpc_error)
        if error.status in _TRANSIENT:
            raise error from rpc_error
        return error.status is not Status.UNIMPLEMENTED
    return True


async def wait_issued(
    channel: aio.Channel, node_id: str, csr: bytes, clock: Clock, rng: Random
) -> bytes:
    """Poll indefinitely until the certificate is issued, and return its PEM chain.

    Raise FailedPreconditionError if the CA denies the request, or the manager's error if it is not
    transient.
    """
    backoff = Backoff(_MIN_POLL_SECONDS, _MAX_POLL_SECONDS, rng)
    message = api.NodeCertificateStatusRequest(node_id=node_id)
    while True:
        try:
            response = await NodeCAStub(channel).NodeCertificateStatus(
                message, timeout=_RPC_TIMEOUT
            )
        except aio.AioRpcError as rpc_error:
            error = from_rpc_error(rpc_error)
            if error.status not in _TRANSIENT:
                raise error from rpc_error
            reason = str(error)
        else:
            status, certificate = response.status, response.certificate
            if status.state == _State.FAILED:
                raise FailedPreconditionError(f"the certificate was refused: {status.err}")
            if status.state == _State.ISSUED and certificate.csr == csr:
                return bytes(certificate.certificate)
            reason = status.err or f"the request is {enum_name(_State, status.state)}"
        delay = backoff.next()
        log.info("waiting for a certificate", extra=fields(reason=reason, retry_seconds=delay))
        await clock.sleep(delay)


def _parse_token(text: str) -> JoinToken:
    try:
        token = join_tokens.parse(text)
    except InvalidArgumentError as error:
        raise CannotBootError(
            "the join token is malformed: expected SWMTKN-1-<50 characters>-<25 characters>;"
            " run `swarmctl cluster join-token worker` on a manager to see it"
        ) from error
    if token.fips:
        raise CannotBootError("the join token is for a cluster in FIPS mode, which is unsupported")
    return token


def _load_previous(state_dir: StateDir) -> NodeCertificates | None:
    """Load the existing certificates, if any. Raise CorruptStateError if they are unreadable."""
    return NodeCertificates.load(state_dir) if NodeCertificates.exist(state_dir) else None


def _build_request(config: NodeConfig, previous: NodeCertificates | None) -> Request:
    if previous is None:
        return Request(*new_request(), config.join_token, config.availability)
    csr = make_rejoin_request(previous.identity.node_id, previous.key_pem)
    return Request(
        csr, previous.key_pem, config.join_token, config.availability, previous.certificate_pem
    )


async def _retry(call: Callable[[], Awaitable[_T]], address: str, clock: Clock) -> _T:
    """Retry a call on transient errors, because the manager may still be starting."""
    for remaining in reversed(range(_MAX_ATTEMPTS)):
        try:
            return await call()
        except CannotBootError:
            raise
        except UnauthenticatedError as error:
            raise CannotBootError(str(error)) from error
        except SwarmError as error:
            if error.status not in _TRANSIENT:
                raise _join_error(error, address) from error
            if not remaining:
                raise CannotBootError(
                    f"cannot join through {address} after {_MAX_ATTEMPTS} attempts: {error}."
                    " A single server accepts nodes only after `swarmctl cluster join-token worker`"
                ) from error
            log.warning(
                "manager is unreachable", extra=fields(reason=error, retry_seconds=_RETRY_SECONDS)
            )
            await clock.sleep(_RETRY_SECONDS)
    raise AssertionError("the last attempt must return or raise")


def _join_error(error: SwarmError, address: str) -> SwarmError:
    """Convert a manager's rejection to an error that the operator can act on."""
    if isinstance(error, InvalidArgumentError) and "token" in str(error):
        return CannotBootError(
            f"the manager at {address} rejected the join token: it was rotated or is incomplete."
            " Run `swarmctl cluster join-token worker` on a manager to see the current token"
        )
    if isinstance(error, BadCertificateError):
        return CannotBootError(f"the manager at {address} issued an invalid certificate: {error}")
    return CannotBootError(f"the manager at {address} rejected the join request: {error}")


def _check_same_cluster(certificates: NodeCertificates, previous: NodeCertificates | None) -> None:
    identity = certificates.identity
    if previous is not None and previous.identity.cluster_id != identity.cluster_id:
        raise CannotBootError(
            f"this node belongs to cluster {previous.identity.cluster_id}, but the join token is"
            f" for cluster {identity.cluster_id}: run `swarmd leave` first"
        )


async def _save(certificates: NodeCertificates, state_dir: StateDir) -> None:
    try:
        await asyncio.to_thread(certificates.save, state_dir)
        await asyncio.to_thread(remove_file, state_dir.stays_worker)
    except OSError as error:
        directory = state_dir.node_certificate.parent
        raise UnavailableError(f"cannot write to {directory}: {error.strerror}") from error

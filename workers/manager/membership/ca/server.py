"""The CA and NodeCA services, which accept certificate requests and report their status."""

import asyncio
from collections.abc import Callable, Iterable, Mapping
from random import Random
from typing import Any, Final

from swarmd import api
from swarmd.api.enums import enum_name
from swarmd.api.nodes import why_too_old
from swarmd.api.protos.ca_pb2_grpc import CAServicer, NodeCAServicer
from swarmd.common.ids import new_id
from swarmd.common.logs import fields, get_logger
from swarmd.errors import (
    AlreadyExistsError,
    FailedPreconditionError,
    InvalidArgumentError,
    NotFoundError,
    UnavailableError,
)
from swarmd.rpc.authorize import get_caller
from swarmd.security import join_tokens
from swarmd.security.identity import MANAGER
from swarmd.security.rejoin import (
    ETCD_HEADER,
    PREVIOUS_CERTIFICATE_HEADER,
    QUORUM_HEADER,
    SUPPORTS_QUORUM,
    get_requested_node_id,
    verify_key_holder,
    verify_rejoin_request,
)
from swarmd.store import Store, WriteTx, by, get_cluster
from workers.manager.membership.ca.requests import request_renewal
from workers.manager.membership.ca.signer import Signer

log = get_logger(__name__)

_MAX_CSR_BYTES: Final = 64 * 1024
_MAX_REASON_LENGTH: Final = 300
_MAX_ID_ATTEMPTS: Final = 3
_State = api.IssuanceStatus.State


def role_for_token(token: str, tokens: api.JoinTokens) -> api.NodeRole.ValueType:
    """Return the role that a join token grants. Raises InvalidArgumentError if it is invalid."""
    if join_tokens.matches(token, tokens.manager):
        return api.NodeRole.MANAGER
    if join_tokens.matches(token, tokens.worker):
        return api.NodeRole.WORKER
    raise InvalidArgumentError("A valid join token is necessary to join this cluster")


def _allow_managers() -> str:
    return ""


class CAServer(CAServicer, NodeCAServicer):
    """The servicer for CA and NodeCA. Signing is delegated to `signer`."""

    def __init__(
        self,
        store: Store,
        signer: Signer,
        rng: Random,
        why_single_manager: Callable[[], str] = _allow_managers,
    ) -> None:
        """Create the servicer. `why_single_manager` returns why no manager can join, if any."""
        self._why_single_manager = why_single_manager
        self._store = store
        self._signer = signer
        self._rng = rng

    async def GetRootCACertificate(
        self, request: api.GetRootCACertificateRequest, context: Any
    ) -> api.GetRootCACertificateResponse:
        """Return the root certificate, which the caller verifies against its join token."""
        return api.GetRootCACertificateResponse(certificate=self._cluster().root_ca.ca_cert)

    async def GetUnlockKey(
        self, request: api.GetUnlockKeyRequest, context: Any
    ) -> api.GetUnlockKeyResponse:
        """Return the managers' unlock key, which is empty if autolock is disabled."""
        cluster = self._cluster()
        response = api.GetUnlockKeyResponse(version=cluster.meta.version)
        if cluster.spec.encryption_config.auto_lock_managers:
            keys = [key for key in cluster.unlock_keys if key.subsystem == MANAGER]
            response.unlock_key = keys[0].key if keys else b""
        return response

    async def IssueNodeCertificate(
        self, request: api.IssueNodeCertificateRequest, context: Any
    ) -> api.IssueNodeCertificateResponse:
        """Accept a renewal from an authenticated node, or a join request with a token."""
        _check_request(request)
        if node_id := get_caller(context).node_id:
            node = await self._renew(node_id, request.csr)
        else:
            node = await self._join(request, dict(context.invocation_metadata() or ()))
        return api.IssueNodeCertificateResponse(
            node_id=node.id, node_membership=node.spec.membership
        )

    async def NodeCertificateStatus(
        self, request: api.NodeCertificateStatusRequest, context: Any
    ) -> api.NodeCertificateStatusResponse:
        """Wait until the certificate is issued or rejected, and return the result."""
        if not request.node_id:
            raise InvalidArgumentError("node_id: must not be empty")
        node = await self._signer.wait_final(request.node_id)
        return api.NodeCertificateStatusResponse(
            status=node.certificate.status, certificate=node.certificate
        )

    def _cluster(self) -> api.Cluster:
        cluster = get_cluster(self._store.view())
        if cluster is None:
            raise UnavailableError("the cluster is not ready yet")
        return cluster

    async def _renew(self, node_id: str, csr: bytes) -> api.Node:
        try:
            return await self._store.update(lambda tx: request_renewal(tx, node_id, csr))
        except NotFoundError as error:
            log.warning(
                "refused to renew the certificate of an unknown node", extra=fields(node=node_id)
            )
            raise error from None

    async def _join(
        self, request: api.IssueNodeCertificateRequest, metadata: Mapping[str, Any]
    ) -> api.Node:
        cluster, previous = self._cluster(), metadata.get(PREVIOUS_CERTIFICATE_HEADER, b"")
        if not request.token and (node_id := self._find_misdated_node(request.csr, previous)):
            log.warning("replacing a certificate from a wrong clock", extra=fields(node=node_id))
            return await self._renew(node_id, request.csr)
        role = role_for_token(request.token, cluster.root_ca.join_tokens)
        if role == api.NodeRole.MANAGER:
            await self._check_manager(metadata)
        existing = self._find_rejoining_node(request.csr, role, previous)
        if existing is not None:
            log.info("node rejoined under its former ID", extra=fields(node=existing.id))
            return await self._renew(existing.id, request.csr)
        candidates = (
            _new_node(new_id(self._rng), role, request, cluster) for _ in range(_MAX_ID_ATTEMPTS)
        )
        node = await self._store.update(lambda tx: _create_first_unused(tx, candidates))
        log.info("node joined", extra=fields(node=node.id, role=enum_name(api.NodeRole, role)))
        return node

    async def _check_manager(self, metadata: Mapping[str, Any]) -> None:
        if reason := await asyncio.to_thread(self._why_single_manager):
            raise FailedPreconditionError(f"a manager cannot join: {reason}. Join as a worker")
        quorum_support = metadata.get(QUORUM_HEADER, "")
        if not quorum_support:
            raise FailedPreconditionError(
                "only swarmd nodes can join as managers: other implementations cannot be part of"
                " the quorum. Join with the worker token"
            )
        if quorum_support != SUPPORTS_QUORUM:
            raise FailedPreconditionError(
                f"this node cannot be a manager: {str(quorum_support)[:_MAX_REASON_LENGTH]}."
                " Fix this, or join with the worker token"
            )
        managers = self._store.view().nodes.find(by.role(api.NodeRole.MANAGER))
        if reason := why_too_old(str(metadata.get(ETCD_HEADER, "")), managers):
            raise FailedPreconditionError(f"this node cannot be a manager: {reason}")

    def _find_misdated_node(self, csr: bytes, pem: bytes) -> str:
        """Return the ID of the requesting node if a wrong clock made its certificate invalid."""
        node, root = (
            self._store.view().nodes.get(get_requested_node_id(csr)),
            self._cluster().root_ca,
        )
        roots = root.ca_cert + root.root_rotation.ca_cert
        if node is None or not verify_key_holder(csr, node.certificate.certificate, pem, roots):
            return ""
        return node.id if self._signer.is_misdated(node.id, pem) else ""

    def _find_rejoining_node(
        self, csr: bytes, role: api.NodeRole.ValueType, old_certificate: bytes
    ) -> api.Node | None:
        """Return the existing node that the CSR names, if any.

        Raises FailedPreconditionError if the request does not prove that it comes from that node.
        """
        node_id = get_requested_node_id(csr)
        node = self._store.view().nodes.get(node_id) if node_id else None
        if node is None:
            return None
        if node.role != role:
            role_name = enum_name(api.NodeRole, node.role).lower()
            raise FailedPreconditionError(
                f"node {node_id} is a {role_name}: join with the {role_name} token"
            )
        root = self._cluster().root_ca
        roots = root.ca_cert + root.root_rotation.ca_cert
        if not verify_rejoin_request(csr, node.certificate.certificate, old_certificate, roots):
            raise FailedPreconditionError(
                f"node {node_id} has been issued a newer certificate than this one. To join as a"
                " new node, run `swarmd leave` first"
            )
        return node


def _create_first_unused(tx: WriteTx, nodes: Iterable[api.Node]) -> api.Node:
    """Create the first node with an unused ID. Raises AlreadyExistsError if there is none."""
    for node in nodes:
        if tx.nodes.get(node.id) is None:
            return tx.nodes.create(node)
    raise AlreadyExistsError("failed to generate an unused node ID: try again")


def _check_request(request: api.IssueNodeCertificateRequest) -> None:
    if not request.csr:
        raise InvalidArgumentError("csr: must not be empty")
    if len(request.csr) > _MAX_CSR_BYTES:
        raise InvalidArgumentError(f"csr: must not be longer than {_MAX_CSR_BYTES} bytes")
    if request.availability not in api.NodeSpec.Availability.values():
        raise InvalidArgumentError(f"availability: {request.availability} is unknown")


def _new_node(
    node_id: str,
    role: api.NodeRole.ValueType,
    request: api.IssueNodeCertificateRequest,
    cluster: api.Cluster,
) -> api.Node:
    return api.Node(
        id=node_id,
        role=role,
        VXLANUDPPort=cluster.VXLANUDPPort,
        certificate=api.Certificate(
            role=role,
            csr=request.csr,
            cn=node_id,
            status=api.IssuanceStatus(state=_State.PENDING),
        ),
        spec=api.NodeSpec(
            desired_role=role,
            membership=api.NodeSpec.Membership.ACCEPTED,
            availability=request.availability,
        ),
    )

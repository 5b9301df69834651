"""The CA and NodeCA services: certificate requests, and what became of them."""

import asyncio
from collections.abc import Callable, Iterable, Mapping
from random import Random
from typing import Any, Final

from swarmd import api
from swarmd.api.enums import enum_name
from swarmd.api.nodes import why_too_old
from swarmd.api.protos.ca_pb2_grpc import CAServicer, NodeCAServicer
from swarmd.errors import (
    AlreadyExistsError,
    FailedPreconditionError,
    InvalidArgumentError,
    NotFoundError,
    UnavailableError,
)
from swarmd.ids import new_id
from swarmd.logs import fields, get_logger
from swarmd.rpc.authorize import get_caller
from swarmd.security import join_tokens
from swarmd.security.identity import MANAGER
from swarmd.security.rejoin import (
    ETCD_HEADER,
    PREVIOUS_CERTIFICATE_HEADER,
    QUORUM_HEADER,
    SUPPORTS_QUORUM,
    get_requested_node_id,
    verify_rejoin_request,
)
from swarmd.store import Store, WriteTx, by, get_cluster
from workers.manager.ca.requests import request_renewal
from workers.manager.ca.signer import Signer

log = get_logger(__name__)

_LONGEST_CSR: Final = 64 * 1024
_LONGEST_REASON: Final = 300
_TRIES: Final = 3  # for an id that nobody has
_State = api.IssuanceStatus.State


def role_for_token(token: str, tokens: api.JoinTokens) -> api.NodeRole.ValueType:
    """The role that a join token gives; raises InvalidArgumentError for any other text."""
    if join_tokens.matches(token, tokens.manager):
        return api.NodeRole.MANAGER
    if join_tokens.matches(token, tokens.worker):
        return api.NodeRole.WORKER
    raise InvalidArgumentError("A valid join token is necessary to join this cluster")


def _no_refusal() -> str:
    return ""


class CAServer(CAServicer, NodeCAServicer):
    """Both services; `signer` does the signing, wherever it runs in this manager."""

    def __init__(
        self,
        store: Store,
        signer: Signer,
        rng: Random,
        why_single_manager: Callable[[], str] = _no_refusal,
    ) -> None:
        """`refusal` says why there can be no other manager; empty where there can."""
        self._refusal = why_single_manager
        self._store = store
        self._signer = signer
        self._random = rng

    async def GetRootCACertificate(
        self, request: api.GetRootCACertificateRequest, context: Any
    ) -> api.GetRootCACertificateResponse:
        """The root certificate: the caller compares its digest with the one in the join token."""
        return api.GetRootCACertificateResponse(certificate=self._cluster().root_ca.ca_cert)

    async def GetUnlockKey(
        self, request: api.GetUnlockKeyRequest, context: Any
    ) -> api.GetUnlockKeyResponse:
        """The key that seals every manager's files; empty where they are not locked."""
        cluster = self._cluster()
        response = api.GetUnlockKeyResponse(version=cluster.meta.version)
        if cluster.spec.encryption_config.auto_lock_managers:
            keys = [key for key in cluster.unlock_keys if key.subsystem == MANAGER]
            response.unlock_key = keys[0].key if keys else b""
        return response

    async def IssueNodeCertificate(
        self, request: api.IssueNodeCertificateRequest, context: Any
    ) -> api.IssueNodeCertificateResponse:
        """Take a request: to renew, if the caller has a certificate, else to join with a token."""
        _check(request)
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
        """The certificate, waiting until it is issued or refused."""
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
        self, request: api.IssueNodeCertificateRequest, sent: Mapping[str, Any]
    ) -> api.Node:
        cluster = self._cluster()
        role = role_for_token(request.token, cluster.root_ca.join_tokens)
        if role == api.NodeRole.MANAGER:
            await self._check_manager(sent)
        known = self._known(request.csr, role, sent.get(PREVIOUS_CERTIFICATE_HEADER, b""))
        if known is not None:
            log.info("node rejoined under its former ID", extra=fields(node=known.id))
            return await self._renew(known.id, request.csr)
        made = (_new_node(new_id(self._random), role, request, cluster) for _ in range(_TRIES))
        node = await self._store.update(lambda tx: _create_one(tx, made))
        log.info("node joined", extra=fields(node=node.id, role=enum_name(api.NodeRole, role)))
        return node

    async def _check_manager(self, sent: Mapping[str, Any]) -> None:
        if reason := await asyncio.to_thread(self._refusal):
            raise FailedPreconditionError(f"a manager cannot join: {reason}. Join as a worker")
        said = sent.get(QUORUM_HEADER, "")
        if not said:
            raise FailedPreconditionError(
                "a manager of another kind than swarmd's cannot join: they would form no quorum."
                " Join with the worker token"
            )
        if said != SUPPORTS_QUORUM:
            raise FailedPreconditionError(
                f"this node cannot be a manager: {str(said)[:_LONGEST_REASON]}. Mend that, or join"
                " with the worker token"
            )
        managers = self._store.view().nodes.find(by.role(api.NodeRole.MANAGER))
        if reason := why_too_old(str(sent.get(ETCD_HEADER, "")), managers):
            raise FailedPreconditionError(f"this node cannot be a manager: {reason}")

    def _known(self, csr: bytes, role: api.NodeRole.ValueType, former: bytes) -> api.Node | None:
        """The node that this request names; None where it names none that is of this cluster.

        Raises FailedPreconditionError where it does not prove that it comes from there.
        """
        named = get_requested_node_id(csr)
        node = self._store.view().nodes.get(named) if named else None
        if node is None:
            return None
        if node.role != role:
            word = enum_name(api.NodeRole, node.role).lower()
            raise FailedPreconditionError(f"node {named} is a {word}: join with the {word} token")
        root = self._cluster().root_ca
        roots = root.ca_cert + root.root_rotation.ca_cert
        if not verify_rejoin_request(csr, node.certificate.certificate, former, roots):
            raise FailedPreconditionError(
                f"node {named} has had a newer certificate than this one. To join as another node,"
                " `swarmd leave` first"
            )
        return node


def _create_one(tx: WriteTx, nodes: Iterable[api.Node]) -> api.Node:
    """The first of them whose id nobody has; raises AlreadyExistsError when each is taken."""
    for node in nodes:
        if tx.nodes.get(node.id) is None:
            return tx.nodes.create(node)
    raise AlreadyExistsError("found no free node ID: try again")


def _check(request: api.IssueNodeCertificateRequest) -> None:
    if not request.csr:
        raise InvalidArgumentError("csr: must not be empty")
    if len(request.csr) > _LONGEST_CSR:
        raise InvalidArgumentError(f"csr: must not be longer than {_LONGEST_CSR} bytes")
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

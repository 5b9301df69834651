"""Certificate renewal requests in the store."""

from swarmd import api
from swarmd.store import WriteTx


def request_renewal(tx: WriteTx, node_id: str, csr: bytes) -> api.Node:
    """Request a certificate for the node's current role. Raises NotFoundError.

    The old certificate stays in the node object until then, because it identifies the key with
    which the node may rejoin.
    """
    node = tx.nodes.copy(node_id)
    certificate = api.Certificate(
        role=node.role, csr=csr, cn=node.id, certificate=node.certificate.certificate
    )
    certificate.status.state = api.IssuanceStatus.State.RENEW
    node.certificate.CopyFrom(certificate)
    return tx.nodes.update(node)

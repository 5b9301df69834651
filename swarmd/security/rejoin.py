"""Let a node whose certificate expired while it was offline rejoin with the same ID.

The node can no longer authenticate with TLS. Instead, it sends a valid join token and a signing
request that contains its ID. The request must be signed with the key of either:

- The node's newest certificate, which the managers store.
- Its previous certificate, which the node includes, if that was still valid when the newest one was
  issued. This covers a renewal whose result the node never received.

Older keys are rejected, because they could not have requested the newest certificate. A node can
therefore rejoin only if it could have renewed.

A node needs no token if its certificate has not really expired, but was dated by a wrong clock. It
must then sign the request with the key of both that certificate and its newest one.
"""

from collections.abc import Sequence
from typing import Final

from cryptography import x509
from cryptography.exceptions import UnsupportedAlgorithm
from cryptography.hazmat.primitives import serialization
from cryptography.hazmat.primitives.asymmetric import ec, rsa
from cryptography.x509.oid import NameOID

from swarmd.security.certificates import (
    BadCertificateError,
    check_chain,
    make_request,
    parse_chain,
    parse_identity,
)

PREVIOUS_CERTIFICATE_HEADER: Final = "swarmd-former-certificate-bin"
"""IssueNodeCertificate metadata: the previous certificate, as PEM."""

QUORUM_HEADER: Final = "swarmd-quorum"
"""IssueNodeCertificate metadata: SUPPORTS_QUORUM, or the reason the node cannot be a manager."""
SUPPORTS_QUORUM: Final = "yes"
ETCD_HEADER: Final = "swarmd-etcd"
"""IssueNodeCertificate metadata: the node's etcd version."""
_INVALID: Final = (BadCertificateError, ValueError, TypeError, UnsupportedAlgorithm)


def make_rejoin_request(node_id: str, pem: bytes) -> bytes:
    """Create a signing request (PEM) with the node's ID, signed with its existing key."""
    key = serialization.load_pem_private_key(pem, password=None)
    assert isinstance(key, ec.EllipticCurvePrivateKey | rsa.RSAPrivateKey)
    return make_request(key, x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, node_id)]))


def get_requested_node_id(csr: bytes) -> str:
    """Return the node ID in a signing request, or "" for a first join or an invalid request."""
    try:
        names = x509.load_pem_x509_csr(csr).subject.get_attributes_for_oid(NameOID.COMMON_NAME)
    except (ValueError, TypeError, x509.InvalidVersion):
        return ""
    return str(names[0].value) if names else ""


def verify_rejoin_request(
    csr: bytes, newest_pem: bytes, previous_pem: bytes, roots_pem: bytes
) -> bool:
    """Return whether the request comes from the node it names. `previous_pem` is untrusted."""
    try:
        newest = parse_chain(newest_pem)[0]
        if _has_same_key(csr, newest):
            return True
        previous = parse_chain(previous_pem)
        return _is_issued_to(previous, get_requested_node_id(csr), parse_chain(roots_pem)) and (
            _has_same_key(csr, previous[0])
            and previous[0].not_valid_after_utc > newest.not_valid_before_utc
        )
    except _INVALID:
        return False


def verify_key_holder(csr: bytes, newest_pem: bytes, pem: bytes, roots_pem: bytes) -> bool:
    """Return whether the untrusted `pem` certifies the current key of the requesting node."""
    try:
        chain, roots = parse_chain(pem), parse_chain(roots_pem)
        return _is_issued_to(chain, get_requested_node_id(csr), roots) and all(
            _has_same_key(csr, certificate)
            for certificate in (chain[0], parse_chain(newest_pem)[0])
        )
    except _INVALID:
        return False


def _is_issued_to(
    chain: Sequence[x509.Certificate], node_id: str, roots: Sequence[x509.Certificate]
) -> bool:
    """Check the chain's node ID. Raises BadCertificateError if another cluster issued it."""
    check_chain(chain, roots)
    return parse_identity(chain[0]).node_id == node_id


def _has_same_key(csr: bytes, certificate: x509.Certificate) -> bool:
    request = x509.load_pem_x509_csr(csr)
    return request.is_signature_valid and request.public_key() == certificate.public_key()

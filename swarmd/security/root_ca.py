"""The cluster's root CA, which issues node certificates."""

import functools
import hashlib
from dataclasses import dataclass, replace
from datetime import UTC, datetime, timedelta
from typing import Final, Self

from cryptography import x509
from cryptography.exceptions import InvalidSignature, UnsupportedAlgorithm
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec, rsa
from cryptography.x509.name import _ASN1Type
from cryptography.x509.oid import ExtendedKeyUsageOID, NameOID

from swarmd import api
from swarmd.security.certificates import (
    BadCertificateError,
    NodeCertificates,
    check_chain,
    check_key,
    new_request,
    parse_chain,
)
from swarmd.security.identity import CA, MANAGER, Identity

ROOT_YEARS: Final = 20
DEFAULT_EXPIRY_SECONDS: Final = 2160 * 3600.0  # 90 days
MIN_EXPIRY_SECONDS: Final = 3600.0
BACKDATE_SECONDS: Final = 3600.0  # for nodes whose clock is behind
MIN_ROOT_VALIDITY_SECONDS: Final = 365 * 24 * 3600.0
EARLIEST_TRUE_TIME: Final = datetime(2026, 12, 1, tzinfo=UTC).timestamp()
"""A time before this code was written. A clock that shows an earlier one is certainly wrong."""
_ALWAYS: Final = datetime(1950, 1, 1, tzinfo=UTC), datetime(9999, 12, 31, tzinfo=UTC)
_MIN_RSA_BITS: Final = 2048

PublicKey = ec.EllipticCurvePublicKey | rsa.RSAPublicKey


@dataclass(frozen=True, slots=True)
class RootCA:
    """A root certificate and its private key, both as PEM."""

    certificate_pem: bytes
    key_pem: bytes

    @classmethod
    def create(cls, now: float) -> Self:
        """Generate a root CA. The key always comes from the system's secure random source."""
        key = ec.generate_private_key(ec.SECP256R1())
        # Names are compared byte by byte, and Go programs such as CFSSL use this string type.
        name = x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, CA, _ASN1Type.PrintableString)])
        # Every node trusts the root, so it must stay valid if the clock is corrected later.
        start = _to_datetime(min(now - BACKDATE_SECONDS, EARLIEST_TRUE_TIME))
        end = _years_after(_to_datetime(max(now, EARLIEST_TRUE_TIME)), ROOT_YEARS)
        builder = make_builder(name, name, key.public_key(), start, end)
        builder = builder.add_extension(x509.BasicConstraints(ca=True, path_length=None), True)
        builder = builder.add_extension(key_usage(is_ca=True), True)
        builder = builder.add_extension(_key_identifier(key.public_key()), False)
        certificate = builder.sign(key, hashes.SHA256())
        return cls(
            certificate.public_bytes(serialization.Encoding.PEM),
            key.private_bytes(
                serialization.Encoding.PEM,
                serialization.PrivateFormat.TraditionalOpenSSL,  # the format that SwarmKit stores
                serialization.NoEncryption(),
            ),
        )

    @classmethod
    def from_pem(cls, certificate_pem: bytes, key_pem: bytes, now: float) -> Self:
        """Validate a user-supplied root certificate and key, or raise BadCertificateError."""
        root = cls(normalize_pem(certificate_pem), key_pem)
        check_root(root.certificate_pem, now)
        root.signer()
        return root

    @property
    def digest(self) -> str:
        """The digest that identifies this root in join tokens and the cluster object."""
        return digest(self.certificate_pem)

    def signer(self) -> "Signer":
        """Parse the key for signing. Raises BadCertificateError if it does not match."""
        certificate = parse_chain(self.certificate_pem)[0]
        check_key(certificate, self.key_pem)
        key = serialization.load_pem_private_key(self.key_pem, password=None)
        if not isinstance(key, ec.EllipticCurvePrivateKey | rsa.RSAPrivateKey):
            raise BadCertificateError("the root CA's key is neither ECDSA nor RSA")
        return Signer(certificate, key)


@dataclass(frozen=True, slots=True)
class Signer:
    """A CA certificate and key, parsed once to sign many requests."""

    certificate: x509.Certificate
    key: ec.EllipticCurvePrivateKey | rsa.RSAPrivateKey
    intermediates: bytes = b""
    """Appended to each issued certificate to complete its chain to the trusted root."""

    def sign(self, request_pem: bytes, node: Identity, expiry_seconds: float, now: float) -> bytes:
        """Issue a node certificate (PEM), or raise BadCertificateError for an invalid request.

        Only the public key is taken from the request. An expiry below the minimum is replaced by
        the default.
        """
        public_key = parse_request_key(request_pem)
        if expiry_seconds < MIN_EXPIRY_SECONDS:
            expiry_seconds = DEFAULT_EXPIRY_SECONDS
        builder = make_builder(
            _make_subject(node),
            self.certificate.subject,
            public_key,
            _to_datetime(now - BACKDATE_SECONDS),
            _to_datetime(now + expiry_seconds),
        )
        for extension, critical in self._extensions(node, public_key):
            builder = builder.add_extension(extension, critical)
        leaf = builder.sign(self.key, hashes.SHA256())
        return leaf.public_bytes(serialization.Encoding.PEM) + self.intermediates

    def cross_sign(self, other_pem: bytes) -> bytes:
        """Sign another root as an intermediate with the same subject, key and validity period."""
        other = parse_chain(other_pem)[0]
        builder = make_builder(
            other.subject,
            self.certificate.subject,
            _check_key_type(other.public_key()),
            other.not_valid_before_utc,
            other.not_valid_after_utc,
        )
        for extension in other.extensions:
            if not isinstance(extension.value, x509.AuthorityKeyIdentifier):
                builder = builder.add_extension(extension.value, extension.critical)
        builder = builder.add_extension(self._issuer_identifier(), False)
        signed = builder.sign(self.key, hashes.SHA256())
        return signed.public_bytes(serialization.Encoding.PEM)

    def _issuer_identifier(self) -> x509.AuthorityKeyIdentifier:
        identifier_type = x509.AuthorityKeyIdentifier
        try:
            extension = self.certificate.extensions.get_extension_for_class(
                x509.SubjectKeyIdentifier
            )
        except x509.ExtensionNotFound:
            return identifier_type.from_issuer_public_key(
                _check_key_type(self.certificate.public_key())
            )
        return identifier_type.from_issuer_subject_key_identifier(extension.value)

    def _extensions(
        self, node: Identity, public_key: PublicKey
    ) -> list[tuple[x509.ExtensionType, bool]]:
        names = [node.role, node.node_id, *([CA] if node.role == MANAGER else [])]
        usages = [ExtendedKeyUsageOID.SERVER_AUTH, ExtendedKeyUsageOID.CLIENT_AUTH]
        return [
            (key_usage(is_ca=False), True),
            (x509.ExtendedKeyUsage(usages), False),
            (x509.BasicConstraints(ca=False, path_length=None), True),
            (_key_identifier(public_key), False),
            (self._issuer_identifier(), False),
            (x509.SubjectAlternativeName([x509.DNSName(name) for name in names]), False),
        ]


def get_signer(root: api.RootCA) -> Signer:
    """Return the CA that issues node certificates: the root, or the new root during a rotation.

    Raises BadCertificateError if the key is missing or does not match the certificate.
    """
    if not root.HasField("root_rotation"):
        return RootCA(root.ca_cert, root.ca_key).signer()
    rotation = root.root_rotation
    signer = RootCA(rotation.ca_cert, rotation.ca_key).signer()
    return replace(signer, intermediates=rotation.cross_signed_ca_cert)


def issue_node_certificates(
    root: api.RootCA, identity: Identity, expiry_seconds: float, now: float
) -> NodeCertificates:
    """Generate a key and issue a certificate for a node. Raises like `get_signer`."""
    request, key = new_request()
    chain = get_signer(root).sign(request, identity, expiry_seconds, now)
    return NodeCertificates.from_pem(root.ca_cert, chain, key)


@functools.lru_cache(maxsize=1)
def control_certificate(certificates: NodeCertificates) -> bytes:
    """Return a self-signed certificate (PEM) for the node's key that is valid at any time.

    Clients of the control socket trust the certificate that it presents, but gRPC always checks the
    validity period. No node accepts this certificate, because the root CA did not sign it.
    """
    key = serialization.load_pem_private_key(certificates.key_pem, password=None)
    assert isinstance(key, ec.EllipticCurvePrivateKey | rsa.RSAPrivateKey)
    subject = _make_subject(certificates.identity)
    names = x509.SubjectAlternativeName([x509.DNSName(MANAGER)])
    builder = make_builder(subject, subject, key.public_key(), *_ALWAYS)
    certificate = builder.add_extension(names, False).sign(key, hashes.SHA256())
    return certificate.public_bytes(serialization.Encoding.PEM)


def check_root(pem: bytes, now: float) -> None:
    """Raise BadCertificateError unless the certificate is suitable as a cluster's root."""
    certificates = parse_chain(pem)
    if len(certificates) != 1:
        raise BadCertificateError("the desired CA certificate cannot contain multiple certificates")
    (root,) = certificates
    check_chain(certificates, certificates)
    if not _is_ca(root):
        raise BadCertificateError("the desired CA certificate is not marked as a CA")
    if root.not_valid_before_utc > _to_datetime(now):
        raise BadCertificateError("CA certificate is not valid yet: check this host's clock")
    if root.not_valid_after_utc < _to_datetime(now + MIN_ROOT_VALIDITY_SECONDS):
        raise BadCertificateError("CA certificate expires too soon")
    _check_key_type(root.public_key())


def check_intermediate(pem: bytes, current_root_pem: bytes, new_root_pem: bytes) -> None:
    """Raise BadCertificateError unless `pem` is the new root, cross-signed by the current one."""
    chain, (new_root,) = parse_chain(pem), parse_chain(new_root_pem)
    check_chain(chain, parse_chain(current_root_pem))
    if not _is_ca(chain[0]):
        raise BadCertificateError(
            'the external CA did not sign the new root as a CA: its "CA" profile needs'
            ' "ca_constraint": {"is_ca": true}'
        )
    if chain[0].public_key() != new_root.public_key() or chain[0].subject != new_root.subject:
        raise BadCertificateError("the external CA's certificate does not match the new root")
    if chain[0].subject.public_bytes() != new_root.subject.public_bytes():
        raise BadCertificateError(
            "the external CA changed the encoding of the new root's subject, which breaks the"
            " chain: the subject must consist of PrintableStrings"
        )


def normalize_pem(pem: bytes) -> bytes:
    """Re-encode only the certificates, because digests and comparisons operate on PEM bytes."""
    return b"".join(
        certificate.public_bytes(serialization.Encoding.PEM) for certificate in parse_chain(pem)
    )


def _is_ca(certificate: x509.Certificate) -> bool:
    try:
        constraints = certificate.extensions.get_extension_for_class(x509.BasicConstraints)
    except x509.ExtensionNotFound:
        return False
    return constraints.value.ca


def _check_key_type(key: object) -> PublicKey:
    if isinstance(key, ec.EllipticCurvePublicKey | rsa.RSAPublicKey):
        return key
    raise BadCertificateError("the root CA's key is neither ECDSA nor RSA")


def digest(root_pem: bytes) -> str:
    """Return the digest of a root's PEM bytes, in the form sha256:<hex>."""
    return f"sha256:{hashlib.sha256(root_pem).hexdigest()}"


def parse_request_key(request_pem: bytes) -> PublicKey:
    """Validate a signing request and return its public key, or raise BadCertificateError."""
    try:
        request = x509.load_pem_x509_csr(request_pem)
        is_valid = request.is_signature_valid
        key = request.public_key()
    except (
        ValueError,
        TypeError,
        InvalidSignature,
        UnsupportedAlgorithm,
        x509.InvalidVersion,
    ) as error:
        raise BadCertificateError(f"not a certificate request: {error}") from error
    if not is_valid:
        raise BadCertificateError("the request is not signed with its own key")
    if isinstance(key, ec.EllipticCurvePublicKey):
        return key
    if isinstance(key, rsa.RSAPublicKey) and key.key_size >= _MIN_RSA_BITS:
        return key
    raise BadCertificateError("the request's key must be ECDSA, or RSA with at least 2048 bits")


def _make_subject(node: Identity) -> x509.Name:
    return x509.Name(
        [
            x509.NameAttribute(NameOID.ORGANIZATION_NAME, node.cluster_id),
            x509.NameAttribute(NameOID.ORGANIZATIONAL_UNIT_NAME, node.role),
            x509.NameAttribute(NameOID.COMMON_NAME, node.node_id),
        ]
    )


def make_builder(
    subject: x509.Name,
    issuer: x509.Name,
    key: PublicKey,
    start: datetime,
    end: datetime,
) -> x509.CertificateBuilder:
    return (
        x509.CertificateBuilder()
        .subject_name(subject)
        .issuer_name(issuer)
        .public_key(key)
        .serial_number(x509.random_serial_number())
        .not_valid_before(start)
        .not_valid_after(end)
    )


def key_usage(*, is_ca: bool) -> x509.KeyUsage:
    return x509.KeyUsage(
        digital_signature=not is_ca,
        content_commitment=False,
        key_encipherment=not is_ca,
        data_encipherment=False,
        key_agreement=False,
        key_cert_sign=is_ca,
        crl_sign=is_ca,
        encipher_only=False,
        decipher_only=False,
    )


def _key_identifier(key: PublicKey) -> x509.SubjectKeyIdentifier:
    return x509.SubjectKeyIdentifier.from_public_key(key)


def _to_datetime(seconds: float) -> datetime:
    return datetime.fromtimestamp(int(seconds), UTC)


def _years_after(start: datetime, years: int) -> datetime:
    return start + timedelta(days=365 * years)

"""Create, parse and verify keys, signing requests and node certificates."""

import contextlib
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from datetime import UTC, datetime
from itertools import zip_longest
from pathlib import Path
from typing import Final, Self

from cryptography import x509
from cryptography.exceptions import InvalidSignature
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec, rsa
from cryptography.x509.oid import NameOID, ObjectIdentifier

from swarmd import api
from swarmd.errors import CorruptStateError, InvalidArgumentError
from swarmd.security import key_file
from swarmd.security.identity import ROLES, Identity
from swarmd.state.state_dir import StateDir, replace_file
from swarmd.system.files.flushing import flush

PUBLIC_FILE: Final = 0o644
_NO_NAME: Final = x509.Name([])


class BadCertificateError(InvalidArgumentError):
    """A certificate, signing request or key is invalid."""


def new_request() -> tuple[bytes, bytes]:
    """Generate a key and return (signing request, key), both as PEM.

    The subject is empty, because the CA sets it.
    """
    key = ec.generate_private_key(ec.SECP256R1())
    return make_request(key, _NO_NAME), key_pem(key)


def make_request(key: ec.EllipticCurvePrivateKey | rsa.RSAPrivateKey, subject: x509.Name) -> bytes:
    """Create a certificate signing request (PEM) for a key."""
    request = x509.CertificateSigningRequestBuilder().subject_name(subject)
    return request.sign(key, hashes.SHA256()).public_bytes(serialization.Encoding.PEM)


def key_pem(key: ec.EllipticCurvePrivateKey) -> bytes:
    """Encode a key as unencrypted PKCS#8 PEM."""
    return key.private_bytes(
        serialization.Encoding.PEM,
        serialization.PrivateFormat.PKCS8,
        serialization.NoEncryption(),
    )


def parse_chain(pem: bytes) -> list[x509.Certificate]:
    """Parse a PEM bundle of at least one certificate, or raise BadCertificateError."""
    try:
        return x509.load_pem_x509_certificates(pem)
    except (ValueError, x509.InvalidVersion) as error:
        raise BadCertificateError(f"not a certificate in PEM form: {error}") from error


def parse_identity(certificate: x509.Certificate) -> Identity:
    """Return the node identity in a certificate's subject, or raise BadCertificateError."""

    def get_attribute(oid: ObjectIdentifier) -> str:
        attributes = certificate.subject.get_attributes_for_oid(oid)
        return str(attributes[0].value) if attributes else ""

    identity = Identity(
        node_id=get_attribute(NameOID.COMMON_NAME),
        role=get_attribute(NameOID.ORGANIZATIONAL_UNIT_NAME),
        cluster_id=get_attribute(NameOID.ORGANIZATION_NAME),
    )
    if not identity.node_id or not identity.cluster_id or identity.role not in ROLES:
        subject = certificate.subject.rfc4514_string()
        raise BadCertificateError(f"not a swarm node certificate: its subject is {subject!r}")
    return identity


def check_chain(chain: Sequence[x509.Certificate], roots: Sequence[x509.Certificate]) -> None:
    """Verify the signatures from the leaf to one of the roots, or raise BadCertificateError.

    Certificates after the first one signed by a root are ignored, because nodes still present the
    cross-signed intermediate after a root rotation. Validity periods are not checked: an expired
    certificate still identifies its node.
    """
    for certificate, issuer in zip_longest(chain, chain[1:]):
        if any(_is_signed_by(certificate, root) for root in roots):
            return
        if issuer is not None and not _is_signed_by(certificate, issuer):
            raise BadCertificateError("the certificates do not form a chain")
    raise BadCertificateError("it was not signed by the cluster's root CA")


def check_key(certificate: x509.Certificate, pem: bytes) -> None:
    """Raise BadCertificateError unless the private key matches the certificate."""
    try:
        key = serialization.load_pem_private_key(pem, password=None)
    except (ValueError, TypeError) as error:
        raise BadCertificateError(f"not a private key in PEM form: {error}") from error
    if key.public_key() != certificate.public_key():
        raise BadCertificateError("it does not belong to the node certificate")


def _is_signed_by(certificate: x509.Certificate, issuer: x509.Certificate) -> bool:
    try:
        certificate.verify_directly_issued_by(issuer)
    except (ValueError, TypeError, InvalidSignature):
        return False
    return True


@dataclass(frozen=True, slots=True)
class NodeCertificates:
    """A node's root CA certificate, certificate chain and matching private key, all as PEM."""

    root_pem: bytes
    certificate_pem: bytes
    key_pem: bytes
    identity: Identity
    not_before: datetime
    not_after: datetime

    @classmethod
    def from_pem(cls, root_pem: bytes, certificate_pem: bytes, key: bytes) -> Self:
        """Verify the chain and key, raising BadCertificateError if they do not match."""
        chain = parse_chain(certificate_pem)
        check_chain(chain, parse_chain(root_pem))
        check_key(chain[0], key)
        return cls._from_verified(root_pem, certificate_pem, key, chain[0])

    @classmethod
    def _from_verified(
        cls, root_pem: bytes, certificate_pem: bytes, key: bytes, leaf: x509.Certificate
    ) -> Self:
        return cls(
            root_pem,
            certificate_pem,
            key,
            parse_identity(leaf),
            leaf.not_valid_before_utc,
            leaf.not_valid_after_utc,
        )

    @classmethod
    def load(cls, state_dir: StateDir) -> Self:
        """Load and verify the files, or raise CorruptStateError with recovery advice.

        Validity periods are not checked: an expired certificate still identifies this node.
        """
        with _lock_if_present(state_dir.node_key):
            key = key_file.read(state_dir.node_key).pem
            _finish_save(state_dir.node_certificate, key)
            root_pem, certificate_pem = _read(state_dir.root_ca), _read(state_dir.node_certificate)
        with _report_corruption(state_dir.root_ca):
            roots = parse_chain(root_pem)
        with _report_corruption(state_dir.node_certificate):
            chain = parse_chain(certificate_pem)
            parse_identity(chain[0])
            check_chain(chain, roots)
        with _report_corruption(state_dir.node_key):
            check_key(chain[0], key)
        return cls._from_verified(root_pem, certificate_pem, key, chain[0])

    def save(self, state_dir: StateDir) -> None:
        """Write all three files so that `load` succeeds after a crash at any point.

        The new certificate is staged under a temporary name until the key has been replaced, and
        `load` picks the certificate that matches the key. The key file's headers and encryption are
        preserved.
        """
        path, key = state_dir.node_certificate, state_dir.node_key
        with key_file.exclusive_lock(key):
            headers, unlock_key = key_file.read_headers(key), key_file.get_unlock_key(key)
            replace_file(state_dir.root_ca, self.root_pem, PUBLIC_FILE)
            replace_file(_staged_path(path), self.certificate_pem, PUBLIC_FILE)
            key_file.write(key, self.key_pem, headers, unlock_key)
            _staged_path(path).replace(path)
            flush(path.parent)

    def tls_info(self) -> api.NodeTLSInfo:
        """Return the trust root and certificate issuer to report to managers."""
        chain = parse_chain(self.certificate_pem)
        issuers = [*chain[1:], *parse_chain(self.root_pem)]
        issuer = next(candidate for candidate in issuers if _is_signed_by(chain[0], candidate))
        subject, public_key = encode_issuer(issuer)
        return api.NodeTLSInfo(
            trust_root=self.root_pem, cert_issuer_subject=subject, cert_issuer_public_key=public_key
        )

    @staticmethod
    def exist(state_dir: StateDir) -> bool:
        """Return whether a certificate and key exist, without checking that they are valid."""
        certificate = state_dir.node_certificate
        has_certificate = certificate.exists() or _staged_path(certificate).exists()
        return has_certificate and state_dir.node_key.exists()

    def is_valid(self, now: float) -> bool:
        """Return whether `now` is within the validity period, checking its start as well."""
        return self.not_before <= datetime.fromtimestamp(now, UTC) < self.not_after

    def is_expired(self, now: float) -> bool:
        return datetime.fromtimestamp(now, UTC) >= self.not_after

    def validity_error(self, now: float) -> str:
        """Return why a peer with this time would reject the certificate, or an empty string."""
        leaf = parse_chain(self.certificate_pem)[0]
        return root_validity_error(self.root_pem, now) or validity_error(
            "this node's certificate", leaf, now
        )


def validity_error(name: str, certificate: x509.Certificate, now: float) -> str:
    """Describe a validity period that excludes this host's time, or return an empty string."""
    begin, end = certificate.not_valid_before_utc, certificate.not_valid_after_utc
    local_time = datetime.fromtimestamp(now, UTC)
    if begin <= local_time < end:
        return ""
    problem, limit = ("is not valid until", begin) if local_time < begin else ("expired at", end)
    return (
        f"{name} {problem} {limit:%Y-%m-%d %H:%M} UTC, but the time on this host is"
        f" {local_time:%Y-%m-%d %H:%M} UTC"
    )


def root_validity_error(roots_pem: bytes, now: float) -> str:
    """Return `validity_error` for the root CA, unless any root in the bundle is valid."""
    return min(
        (validity_error("the root CA certificate", root, now) for root in parse_chain(roots_pem)),
        key=len,
    )


def encode_issuer(authority: x509.Certificate) -> tuple[bytes, bytes]:
    """Return a CA's subject and public key, both as DER."""
    public_key = authority.public_key().public_bytes(
        serialization.Encoding.DER, serialization.PublicFormat.SubjectPublicKeyInfo
    )
    return authority.subject.public_bytes(), public_key


@contextlib.contextmanager
def _lock_if_present(key: Path) -> Iterator[None]:
    """Lock the certificate files. If they are missing, let the block report the error."""
    with contextlib.ExitStack() as stack:
        with contextlib.suppress(OSError):
            stack.enter_context(key_file.exclusive_lock(key))
        yield


def _staged_path(path: Path) -> Path:
    """Return the temporary path of a new certificate. SwarmKit uses the same name."""
    return path.with_name(f".{path.name}")


def _finish_save(path: Path, key: bytes) -> None:
    """Complete a `save` that was interrupted after writing the key."""
    staged = _staged_path(path)
    with contextlib.suppress(FileNotFoundError, BadCertificateError):
        check_key(parse_chain(staged.read_bytes())[0], key)
        staged.replace(path)


@contextlib.contextmanager
def _report_corruption(path: Path) -> Iterator[None]:
    """Convert a BadCertificateError in the block to a CorruptStateError for `path`."""
    try:
        yield
    except BadCertificateError as error:
        raise key_file.corrupt_file_error(path, str(error)) from error


def _read(path: Path) -> bytes:
    try:
        return path.read_bytes()
    except FileNotFoundError as error:
        raise key_file.corrupt_file_error(path, "it is missing") from error
    except OSError as error:
        raise CorruptStateError(f"{path} cannot be read: {error.strerror}") from error

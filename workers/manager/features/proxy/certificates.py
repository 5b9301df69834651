"""Check the certificates of domains, and issue them with the local CA."""

from datetime import UTC, datetime
from typing import Final, NamedTuple

from cryptography import x509
from cryptography.exceptions import UnsupportedAlgorithm
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.x509.oid import ExtendedKeyUsageOID, NameOID

from swarmd.security import root_ca
from swarmd.security.certificates import BadCertificateError, key_pem, parse_chain

_DAY: Final = 86400
_LOCAL_SECONDS: Final = 90 * _DAY
_ROOT_SECONDS: Final = root_ca.ROOT_YEARS * 365 * _DAY
_PEM: Final = serialization.Encoding.PEM


class Bundle(NamedTuple):
    """A PEM key and chain in the order that nginx expects, and the times of its validity."""

    pem: bytes
    not_before: float
    not_after: float


def parse_bundle(pem: bytes, name: str) -> Bundle | str:
    """Return the bundle in a file with a key and a chain in any order, or why it is unusable."""
    try:
        chain = parse_chain(pem)
    except BadCertificateError:
        return "has no PEM certificate"
    try:
        key = serialization.load_pem_private_key(pem, None, unsafe_skip_rsa_key_validation=True)
        leaf = next(
            (certificate for certificate in chain if certificate.public_key() == key.public_key()),
            None,
        )
    except (ValueError, TypeError, UnsupportedAlgorithm):
        return "has no unencrypted PEM private key"
    if leaf is None:
        return "has a key that belongs to none of its certificates"
    names = _names(leaf)
    if name not in names and f"*.{name.partition('.')[2]}" not in names:
        return f"is not valid for {name}, only for: {', '.join(names[:5]) or 'no DNS name'}"
    parts = [certificate.public_bytes(_PEM) for certificate in dict.fromkeys([leaf, *chain])]
    parts.append(
        key.private_bytes(_PEM, serialization.PrivateFormat.PKCS8, serialization.NoEncryption())
    )
    validity = leaf.not_valid_before_utc, leaf.not_valid_after_utc
    return Bundle(b"".join(parts), *(moment.timestamp() for moment in validity))


def _names(certificate: x509.Certificate) -> list[str]:
    try:
        names = certificate.extensions.get_extension_for_class(x509.SubjectAlternativeName).value
    except (x509.ExtensionNotFound, x509.DuplicateExtension, ValueError):
        return []
    return [name.lower() for name in names.get_values_for_type(x509.DNSName)]


def to_pem(certificate: x509.Certificate) -> str:
    return certificate.public_bytes(_PEM).decode()


def new_key() -> ec.EllipticCurvePrivateKey:
    return ec.generate_private_key(ec.SECP256R1())


def create_local_ca(cluster_id: str, now: float) -> bytes:
    """Return a PEM root and its key. Browsers trust it, so it must not be the cluster's root."""
    key = new_key()
    subject = _subject(f"swarmd local CA {cluster_id[:12]}")
    start = min(now, root_ca.EARLIEST_TRUE_TIME) - root_ca.BACKDATE_SECONDS
    end = max(now, root_ca.EARLIEST_TRUE_TIME) + _ROOT_SECONDS
    builder = root_ca.make_builder(subject, subject, key.public_key(), _date(start), _date(end))
    builder = builder.add_extension(x509.BasicConstraints(ca=True, path_length=0), True)
    builder = builder.add_extension(root_ca.key_usage(is_ca=True), True)
    identifier = x509.SubjectKeyIdentifier.from_public_key(key.public_key())
    root = builder.add_extension(identifier, False).sign(key, hashes.SHA256())
    return root.public_bytes(_PEM) + key_pem(key)


def issue_locally(authority: bytes, name: str, now: float) -> bytes:
    """Return a PEM certificate and key, signed by the result of `create_local_ca`."""
    root, key = parse_chain(authority)[0], new_key()
    root_key = serialization.load_pem_private_key(authority, None)
    assert isinstance(root_key, ec.EllipticCurvePrivateKey)
    start, end = _date(now - root_ca.BACKDATE_SECONDS), _date(now + _LOCAL_SECONDS)
    builder = root_ca.make_builder(_subject(name[-64:]), root.subject, key.public_key(), start, end)
    for extension in (
        x509.SubjectAlternativeName([x509.DNSName(name)]),
        x509.BasicConstraints(ca=False, path_length=None),
        x509.ExtendedKeyUsage([ExtendedKeyUsageOID.SERVER_AUTH]),
        x509.AuthorityKeyIdentifier.from_issuer_public_key(root_key.public_key()),
    ):
        builder = builder.add_extension(extension, False)
    return builder.sign(root_key, hashes.SHA256()).public_bytes(_PEM) + key_pem(key)


def _subject(common_name: str) -> x509.Name:
    return x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, common_name)])


def _date(seconds: float) -> datetime:
    return datetime.fromtimestamp(int(seconds), UTC)

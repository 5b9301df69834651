"""Tests that the root CA issues certificates that SwarmKit nodes accept."""

import base64
from datetime import UTC, datetime, timedelta

import pytest
from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec, ed25519, rsa
from cryptography.x509.oid import ExtendedKeyUsageOID

from swarmd.security.certificates import (
    BadCertificateError,
    new_request,
    parse_chain,
    root_validity_error,
)
from swarmd.security.identity import MANAGER, WORKER, Identity
from swarmd.security.rejoin import get_requested_node_id
from swarmd.security.root_ca import DEFAULT_EXPIRY_SECONDS, RootCA, digest
from tests.fakes.clock import START

NOW = datetime.fromtimestamp(START, UTC)
NODE = Identity("node1", MANAGER, "cluster1")


@pytest.fixture(scope="module")
def root():
    return RootCA.create(START)


def issue(root, identity=NODE, expiry=DEFAULT_EXPIRY_SECONDS, request=None):
    request = new_request()[0] if request is None else request
    return parse_chain(root.signer().sign(request, identity, expiry, START))[0]


def get_extension(certificate, kind):
    return certificate.extensions.get_extension_for_class(kind).value


def make_request(key):
    request = x509.CertificateSigningRequestBuilder().subject_name(x509.Name([]))
    algorithm = None if isinstance(key, ed25519.Ed25519PrivateKey) else hashes.SHA256()
    return request.sign(key, algorithm).public_bytes(serialization.Encoding.PEM)


def test_root_is_swarm_ca_on_p256_for_twenty_years():
    now = datetime(2030, 1, 1, tzinfo=UTC)
    certificate = parse_chain(RootCA.create(now.timestamp()).certificate_pem)[0]
    assert "CN=swarm-ca" == certificate.subject.rfc4514_string()
    assert isinstance(certificate.public_key().curve, ec.SECP256R1)
    assert timedelta(days=365 * 20) == certificate.not_valid_after_utc - now
    assert get_extension(certificate, x509.BasicConstraints).ca


@pytest.mark.parametrize("year", [1970, 2000, 2031, 2100])
def test_root_from_a_wrong_clock_is_valid_once_the_clock_is_right(year):
    certificate = RootCA.create(datetime(year, 1, 1, tzinfo=UTC).timestamp()).certificate_pem
    for checked in (year, 2030):
        assert "" == root_validity_error(
            certificate, datetime(checked, 1, 1, tzinfo=UTC).timestamp()
        )


def test_digest_is_the_sha256_of_the_pem_bytes():
    assert "sha256:ba7816bf8f01cfea414140de5dae2223b00361a396177a9cb410ff61f20015ad" == digest(
        b"abc"
    )


def test_subject_is_node_role_and_cluster(root):
    assert "CN=node1,OU=swarm-manager,O=cluster1" == issue(root).subject.rfc4514_string()


@pytest.mark.parametrize(
    ("role", "names"),
    [
        (MANAGER, ["swarm-manager", "node1", "swarm-ca"]),
        (WORKER, ["swarm-worker", "node1"]),
    ],
)
def test_subject_alternative_names(root, role, names):
    certificate = issue(root, Identity("node1", role, "cluster1"))
    alt_names = get_extension(certificate, x509.SubjectAlternativeName)
    assert names == alt_names.get_values_for_type(x509.DNSName)


def test_certificate_allows_client_and_server_auth_but_is_not_ca(root):
    certificate = issue(root)
    usages = {ExtendedKeyUsageOID.SERVER_AUTH, ExtendedKeyUsageOID.CLIENT_AUTH}
    assert usages == set(get_extension(certificate, x509.ExtendedKeyUsage))
    assert not get_extension(certificate, x509.BasicConstraints).ca


def test_validity_period_is_backdated_one_hour(root):
    certificate = issue(root, expiry=7200)
    assert NOW - timedelta(hours=1) == certificate.not_valid_before_utc
    assert NOW + timedelta(hours=2) == certificate.not_valid_after_utc


def test_expiry_below_minimum_uses_default(root):
    assert NOW + timedelta(days=90) == issue(root, expiry=60).not_valid_after_utc


def test_requested_subject_and_extensions_are_ignored(root):
    key = ec.generate_private_key(ec.SECP256R1())
    name = x509.Name([x509.NameAttribute(x509.NameOID.COMMON_NAME, "mallory")])
    request = (
        x509.CertificateSigningRequestBuilder()
        .subject_name(name)
        .add_extension(x509.BasicConstraints(ca=True, path_length=None), critical=True)
        .sign(key, hashes.SHA256())
    )
    certificate = issue(root, request=request.public_bytes(serialization.Encoding.PEM))
    assert key.public_key() == certificate.public_key()
    assert "CN=node1,OU=swarm-manager,O=cluster1" == certificate.subject.rfc4514_string()
    assert not get_extension(certificate, x509.BasicConstraints).ca


def test_rsa_of_2048_bits_is_signed(root):
    request = make_request(rsa.generate_private_key(65537, 2048))
    assert isinstance(issue(root, request=request).public_key(), rsa.RSAPublicKey)


@pytest.mark.parametrize(
    "request_pem",
    [
        b"garbage",
        b"",
        make_request(ed25519.Ed25519PrivateKey.generate()),
        make_request(rsa.generate_private_key(65537, 1024)),
    ],
    ids=["garbage", "empty", "ed25519", "rsa1024"],
)
def test_invalid_request_is_rejected(root, request_pem):
    with pytest.raises(BadCertificateError):
        issue(root, request=request_pem)


def test_request_with_bad_signature_is_rejected(root):
    request = x509.load_pem_x509_csr(new_request()[0])
    forged = bytearray(request.public_bytes(serialization.Encoding.DER))
    forged[-1] ^= 1
    pem = x509.load_der_x509_csr(bytes(forged)).public_bytes(serialization.Encoding.PEM)
    with pytest.raises(BadCertificateError):
        issue(root, request=pem)


def test_root_with_mismatched_key_cannot_sign(root):
    with pytest.raises(BadCertificateError, match="does not belong"):
        RootCA(root.certificate_pem, RootCA.create(START).key_pem).signer()


def test_every_damaged_request_is_rejected_as_invalid(root):
    """The library raises several unrelated exceptions, such as one for an unknown version."""
    request = x509.load_pem_x509_csr(new_request()[0]).public_bytes(serialization.Encoding.DER)
    for index in range(len(request)):
        damaged = bytearray(request)
        damaged[index] ^= 0x10
        pem = b"-----BEGIN CERTIFICATE REQUEST-----\n%s-----END CERTIFICATE REQUEST-----\n"
        pem %= base64.encodebytes(damaged)
        assert "" == get_requested_node_id(pem)
        with pytest.raises(BadCertificateError):
            issue(root, request=pem)

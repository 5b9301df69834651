"""Tests for certificate chains during a root rotation.

OpenSSL verifies them in an in-memory TLS handshake, as it would between real nodes.
"""

import contextlib
import ssl
import time

import pytest
from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import rsa
from cryptography.x509.oid import NameOID

from swarmd import api
from swarmd.security.certificates import (
    BadCertificateError,
    NodeCertificates,
    check_chain,
    encode_issuer,
    new_request,
    parse_chain,
)
from swarmd.security.identity import MANAGER, Identity
from swarmd.security.root_ca import RootCA, check_root, get_signer, normalize_pem
from swarmd.security.tls import client_context, get_peer_identity, remote_context

NOW = time.time()
OLD, NEXT = RootCA.create(NOW), RootCA.create(NOW)
NODE = Identity("n1", MANAGER, "c1")


def rotation_to(new_root: RootCA) -> api.RootCA:
    return api.RootCA(
        ca_cert=OLD.certificate_pem,
        ca_key=OLD.key_pem,
        root_rotation=api.RootRotation(
            ca_cert=new_root.certificate_pem,
            ca_key=new_root.key_pem,
            cross_signed_ca_cert=OLD.signer().cross_sign(new_root.certificate_pem),
        ),
    )


def issue(root: api.RootCA, trusts: RootCA, now: float = NOW) -> NodeCertificates:
    request, key = new_request()
    chain = get_signer(root).sign(request, NODE, 7200.0, now)
    return NodeCertificates.from_pem(trusts.certificate_pem, chain, key)


def pump(client: ssl.SSLObject, server: ssl.SSLObject) -> None:
    """Advance both sides until the handshake completes."""
    for _ in range(6):
        for side in (client, server):
            with contextlib.suppress(ssl.SSLWantReadError):
                side.do_handshake()


def handshake(
    client_certificates: NodeCertificates, server_certificates: NodeCertificates
) -> Identity | None:
    """Return the client identity that the server sees. Raises SSLError if verification fails."""
    context = client_context(client_certificates, client_certificates.root_pem)
    up, down = ssl.MemoryBIO(), ssl.MemoryBIO()
    client = context.wrap_bio(down, up, server_hostname="swarm-manager")
    server = remote_context(server_certificates).wrap_bio(up, down, server_side=True)
    pump(client, server)
    client.write(b"x")
    server.read(1)
    return get_peer_identity(server, NOW)


@pytest.mark.parametrize("step", ["before", "during", "after"])
@pytest.mark.parametrize("other", ["before", "during", "after"])
def test_nodes_in_adjacent_phases_trust_each_other(step: str, other: str):
    rotation = rotation_to(NEXT)
    nodes = {
        "before": issue(api.RootCA(ca_cert=OLD.certificate_pem, ca_key=OLD.key_pem), OLD),
        "during": issue(rotation, OLD),
        "after": issue(rotation, NEXT),
    }
    if {step, other} == {"before", "after"}:  # a rotation ends only after every node has renewed
        with pytest.raises(ssl.SSLError):
            handshake(nodes[step], nodes[other])
    else:
        assert NODE == handshake(nodes[step], nodes[other])


def test_tls_info_reports_issuer():
    rotation = rotation_to(NEXT)
    subject, key = encode_issuer(parse_chain(NEXT.certificate_pem)[0])
    for trusts in (OLD, NEXT):
        info = issue(rotation, trusts).tls_info()
        assert (subject, key) == (info.cert_issuer_subject, info.cert_issuer_public_key)
        assert trusts.certificate_pem == info.trust_root


def test_untrusted_chain_is_rejected():
    chain = parse_chain(issue(rotation_to(NEXT), OLD).certificate_pem)
    with pytest.raises(BadCertificateError, match="root CA"):
        check_chain(chain, parse_chain(RootCA.create(NOW).certificate_pem))
    with pytest.raises(BadCertificateError, match="chain"):
        check_chain([chain[0], parse_chain(OLD.certificate_pem)[0]], [])


def test_rotation_to_rsa_root():
    rsa_root = _rsa_root()
    rotation = rotation_to(rsa_root)
    assert NODE == handshake(issue(rotation, rsa_root), issue(rotation, OLD))


def test_new_root_tolerates_one_hour_of_clock_skew():
    ahead = RootCA.create(NOW + 3500)
    root = api.RootCA(ca_cert=ahead.certificate_pem, ca_key=ahead.key_pem)
    node = issue(root, ahead, NOW + 3500)
    assert NODE == handshake(node, node)


@pytest.mark.parametrize(
    ("age_seconds", "message"),
    [(-50 * 365 * 86400, "not valid yet"), (19.5 * 365 * 86400, "expires too soon")],
)
def test_root_must_be_valid_for_next_year(age_seconds: float, message: str):
    with pytest.raises(BadCertificateError, match=message):
        check_root(RootCA.create(NOW).certificate_pem, NOW + age_seconds)


def test_normalize_pem_removes_surrounding_text():
    assert OLD.certificate_pem == normalize_pem(b"# a comment\n" + OLD.certificate_pem + b"\n\n")


def _rsa_root() -> RootCA:
    key = rsa.generate_private_key(65537, 2048)
    name = x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, "Example Root")])
    template = parse_chain(OLD.certificate_pem)[0]
    certificate = (
        x509.CertificateBuilder()
        .subject_name(name)
        .issuer_name(name)
        .public_key(key.public_key())
        .serial_number(x509.random_serial_number())
        .not_valid_before(template.not_valid_before_utc)
        .not_valid_after(template.not_valid_after_utc)
        .add_extension(x509.BasicConstraints(ca=True, path_length=None), True)
        .sign(key, hashes.SHA256())
    )
    return RootCA.from_pem(
        certificate.public_bytes(serialization.Encoding.PEM),
        key.private_bytes(
            serialization.Encoding.PEM,
            serialization.PrivateFormat.PKCS8,
            serialization.NoEncryption(),
        ),
        NOW,
    )

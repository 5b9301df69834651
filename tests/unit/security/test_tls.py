"""Tests for TLS contexts and peer identities."""

import ssl
import time
from types import SimpleNamespace

import pytest

from swarmd.security.identity import MANAGER, Identity
from swarmd.security.root_ca import RootCA
from swarmd.security.tls import get_peer_identity, local_context, remote_context
from tests.unit.security.builders import make_certificates

NOW = 1_700_000_000.0


def fake_connection(role="swarm-manager", not_after="Nov 14 22:13:21 2023 GMT"):
    subject = [("organizationName", "c1"), ("organizationalUnitName", role), ("commonName", "n1")]
    certificate = {"subject": tuple((pair,) for pair in subject), "notAfter": not_after}
    return SimpleNamespace(getpeercert=lambda: certificate)


def test_subject_is_id_role_and_cluster():
    assert Identity("n1", MANAGER, "c1") == get_peer_identity(fake_connection(), NOW)


@pytest.mark.parametrize(
    "tls",
    [
        SimpleNamespace(getpeercert=lambda: None),
        SimpleNamespace(getpeercert=dict),
        fake_connection(role="swarm-ca"),
        fake_connection(not_after="Nov 14 22:13:19 2023 GMT"),
    ],
    ids=["none", "unverified", "invalid role", "resumed after expiry"],
)
def test_invalid_certificate_has_no_identity(tls):
    assert get_peer_identity(tls, NOW) is None


def test_client_certificate_is_optional():
    node = make_certificates(RootCA.create(time.time()), time.time())
    assert ssl.CERT_OPTIONAL == remote_context(node).verify_mode
    assert ssl.CERT_NONE == local_context(node).verify_mode


def test_minimum_version_is_tls_1_2():
    node = make_certificates(RootCA.create(time.time()), time.time())
    assert ssl.TLSVersion.TLSv1_2 == remote_context(node).minimum_version

"""Tests for root CA changes in cluster updates."""

import pytest
from cryptography import x509
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.serialization import Encoding, load_pem_private_key

from swarmd import api
from swarmd.errors import InvalidArgumentError
from swarmd.security.certificates import check_chain, parse_chain
from swarmd.security.root_ca import RootCA
from tests.fakes.clock import START
from tests.unit.security.builders import make_certificates
from workers.manager.control.root_rotation import (
    desired_root,
    endpoints,
    needs_external_cross_signing,
)

OLD, NEXT, OTHER = (RootCA.create(START) for _ in range(3))
URL = "https://ca.example:8888/api/v1/cfssl/sign"


def cluster(root: RootCA = OLD, *, key: bool = True, next_root: RootCA | None = None):
    result = api.Cluster(
        root_ca=api.RootCA(
            ca_cert=root.certificate_pem, ca_key=root.key_pem if key else b"", ca_cert_hash="h"
        )
    )
    if next_root is not None:
        result.root_ca.root_rotation.ca_cert = next_root.certificate_pem
        result.root_ca.root_rotation.ca_key = next_root.key_pem
    return result


def signing_config(root: RootCA, *, key: bool = True, **fields) -> api.CAConfig:
    return api.CAConfig(
        signing_ca_cert=root.certificate_pem,
        signing_ca_key=root.key_pem if key else b"",
        **fields,
    )


def reissue(root: RootCA) -> bytes:
    """Return a new certificate for the same root key."""
    key, old = load_pem_private_key(root.key_pem, None), parse_chain(root.certificate_pem)[0]
    builder = x509.CertificateBuilder(
        old.subject, old.subject, key.public_key(), old.serial_number + 1
    )
    builder = builder.not_valid_before(old.not_valid_before_utc)
    builder = builder.not_valid_after(old.not_valid_after_utc)
    for extension in old.extensions:
        builder = builder.add_extension(extension.value, extension.critical)
    return builder.sign(key, hashes.SHA256()).public_bytes(Encoding.PEM)


def test_empty_config_keeps_root():
    current = cluster()
    assert current.root_ca == desired_root(current, api.CAConfig(), [], START)


def test_forced_rotation_generates_root():
    root = desired_root(cluster(), api.CAConfig(force_rotate=3), [], START)
    next_root = root.root_rotation
    assert (OLD.certificate_pem, 3) == (root.ca_cert, root.last_forced_rotation)
    assert next_root.ca_cert not in (b"", OLD.certificate_pem)
    RootCA(next_root.ca_cert, next_root.ca_key).signer()


def test_intermediate_chains_new_root_to_current_root():
    root = desired_root(cluster(), signing_config(NEXT), [], START)
    intermediate = parse_chain(root.root_rotation.cross_signed_ca_cert)
    check_chain(intermediate, parse_chain(OLD.certificate_pem))
    assert parse_chain(NEXT.certificate_pem)[0].public_key() == intermediate[0].public_key()


def test_whitespace_around_certificate_is_ignored():
    config = signing_config(NEXT)
    config.signing_ca_cert = b"\n\n" + config.signing_ca_cert + b"\n"
    root = desired_root(cluster(), config, [], START)
    assert NEXT.certificate_pem == root.root_rotation.ca_cert


def test_current_root_cancels_rotation():
    root = desired_root(cluster(next_root=NEXT), signing_config(OLD), [], START)
    assert not root.HasField("root_rotation")
    assert OLD.key_pem == root.ca_key


def test_pending_root_continues_rotation():
    current = desired_root(cluster(), signing_config(NEXT), [], START)
    again = desired_root(api.Cluster(root_ca=current), signing_config(NEXT), [], START)
    assert current == again


def test_different_root_replaces_pending_root():
    root = desired_root(cluster(next_root=NEXT), signing_config(OTHER), [], START)
    assert OTHER.certificate_pem == root.root_rotation.ca_cert


def test_key_can_be_added_to_external_root():
    root = desired_root(cluster(key=False), signing_config(OLD), [], START)
    assert OLD.key_pem == root.ca_key


@pytest.mark.parametrize(
    ("config", "message"),
    [
        (api.CAConfig(signing_ca_key=OLD.key_pem), "signing CA cert must also be provided"),
        (api.CAConfig(signing_ca_cert=b"garbage"), "not a certificate"),
        (signing_config(RootCA(NEXT.certificate_pem, OTHER.key_pem)), "does not belong"),
        (signing_config(RootCA(NEXT.certificate_pem + OTHER.certificate_pem, b"x")), "multiple"),
        (signing_config(NEXT, key=False), "reachable external CA corresponding to the desired"),
        (signing_config(RootCA.create(START + 7200)), "not valid yet"),
        (signing_config(RootCA(reissue(OLD), OLD.key_pem)), "identical key"),
        (
            api.CAConfig(external_cas=[api.ExternalCA(url=URL)]),
            "reachable external CA corresponding to the current",
        ),
    ],
)
def test_invalid_config_is_rejected(config: api.CAConfig, message: str):
    with pytest.raises(InvalidArgumentError, match=message):
        desired_root(cluster(), config, [], START)


def test_root_in_its_last_year_is_rejected():
    (root,) = parse_chain(NEXT.certificate_pem)
    now = root.not_valid_after_utc.timestamp() - 364 * 24 * 3600
    with pytest.raises(InvalidArgumentError, match="expires too soon"):
        desired_root(cluster(), signing_config(NEXT), [], now)


def test_leaf_certificate_is_rejected_as_root():
    leaf = make_certificates(OLD, START)
    config = api.CAConfig(signing_ca_cert=leaf.certificate_pem, signing_ca_key=leaf.key_pem)
    with pytest.raises(InvalidArgumentError, match="was not signed by"):
        desired_root(cluster(), config, [], START)


def test_reachable_external_ca_is_accepted():
    config = signing_config(NEXT, key=False)
    config.external_cas.add(url=URL, ca_cert=NEXT.certificate_pem)
    reachable = endpoints(config.external_cas, OLD.certificate_pem)
    assert [(URL, NEXT.certificate_pem)] == reachable
    root = desired_root(cluster(), config, reachable, START)
    assert (NEXT.certificate_pem, b"") == (root.root_rotation.ca_cert, root.root_rotation.ca_key)


def test_rotation_between_external_cas_is_rejected():
    config = signing_config(NEXT, key=False)
    reachable = [(URL, OLD.certificate_pem), (URL, NEXT.certificate_pem)]
    with pytest.raises(InvalidArgumentError, match="from one external CA to a different"):
        desired_root(cluster(key=False), config, reachable, START)


def test_missing_root_key_requires_external_cross_signing():
    reachable = [(URL, OLD.certificate_pem)]
    root = desired_root(cluster(key=False), signing_config(NEXT), reachable, START)
    assert needs_external_cross_signing(root)
    assert not needs_external_cross_signing(
        desired_root(cluster(), signing_config(NEXT), [], START)
    )

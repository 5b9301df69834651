"""Computation of the root CA that results from a cluster update.

    signing_ca_cert   force_rotate   result
    not set           unchanged      no change
    not set           changed        start a rotation to a generated root
    current root      any            cancel any rotation and use the supplied key
    pending root      any            continue the rotation and use the supplied key
    other root        any            start a rotation to that root, replacing any other

`reachable` lists the request's external CAs that responded, as (URL, signing root). A root without
a key is only usable if one of them signs for it.
"""

from collections.abc import Collection, Iterable

from swarmd import api
from swarmd.errors import InvalidArgumentError
from swarmd.security.certificates import BadCertificateError
from swarmd.security.root_ca import RootCA, check_root, normalize_pem
from workers.manager.control.handlers import Endpoint


def endpoints(external_cas: Iterable[api.ExternalCA], current_root: bytes) -> list[Endpoint]:
    """Pair each external CA's URL with its signing root, which defaults to the current root."""
    return [
        (ca.url, _normalize_pem(ca.ca_cert, current_root))
        for ca in external_cas
        if ca.protocol == api.ExternalCA.CAProtocol.CFSSL
    ]


def desired_root(
    cluster: api.Cluster, config: api.CAConfig, reachable: Collection[Endpoint], now: float
) -> api.RootCA:
    """Return the root CA after applying `config`. Raises InvalidArgumentError.

    The cross-signed certificate is left empty if this manager lacks the key to create it.
    """
    current, certificate = cluster.root_ca, _normalize_pem(config.signing_ca_cert, b"")
    if config.signing_ca_key and not certificate:
        raise InvalidArgumentError(
            "if a signing CA key is provided, the signing CA cert must also be provided"
        )
    provides_key = bool(config.signing_ca_key) and certificate == current.ca_cert
    if not current.ca_key and not provides_key:
        _require_external_ca(reachable, current.ca_cert, "current")
    if not certificate:
        return _keep_or_generate(cluster, config, reachable, now)
    _check_signing_root(certificate, config.signing_ca_key, now)
    if not config.signing_ca_key:
        _require_external_ca(reachable, certificate, "desired")
    return _apply_signing_cert(current, certificate, config)


def _keep_or_generate(
    cluster: api.Cluster, config: api.CAConfig, reachable: Collection[Endpoint], now: float
) -> api.RootCA:
    current = cluster.root_ca
    if current.last_forced_rotation != config.force_rotate:
        generated = RootCA.create(now)
        return _start_rotation(
            current, generated.certificate_pem, generated.key_pem, config.force_rotate
        )
    rotation = current.root_rotation
    if current.HasField("root_rotation") and not rotation.ca_key:
        _require_external_ca(reachable, rotation.ca_cert, "next")
    if config.external_cas != cluster.spec.ca_config.external_cas and config.external_cas:
        # SwarmKit accepts an unreachable CA here, after which no node can join.
        _require_external_ca(reachable, (rotation.ca_cert or current.ca_cert), "current")
    return current


def _apply_signing_cert(
    current: api.RootCA, certificate: bytes, config: api.CAConfig
) -> api.RootCA:
    if certificate == current.ca_cert:
        root = _copy(current, config.force_rotate)
        root.ca_key = config.signing_ca_key
        root.ClearField("root_rotation")
        return root
    if config.signing_ca_key and config.signing_ca_key == current.ca_key:
        raise InvalidArgumentError("Cannot update to a cert with an identical key")
    if current.HasField("root_rotation") and certificate == current.root_rotation.ca_cert:
        root = _copy(current, config.force_rotate)
        root.root_rotation.ca_key = config.signing_ca_key
        return root
    return _start_rotation(current, certificate, config.signing_ca_key, config.force_rotate)


def _start_rotation(
    current: api.RootCA, certificate: bytes, key: bytes, version: int
) -> api.RootCA:
    if not current.ca_key and not key:
        raise InvalidArgumentError(
            "rotating from one external CA to a different external CA is not supported"
        )
    intermediate = _cross_sign(current, certificate) if current.ca_key else b""
    root = _copy(current, version)
    root.root_rotation.CopyFrom(
        api.RootRotation(ca_cert=certificate, ca_key=key, cross_signed_ca_cert=intermediate)
    )
    return root


def _cross_sign(current: api.RootCA, certificate: bytes) -> bytes:
    try:
        return RootCA(current.ca_cert, current.ca_key).signer().cross_sign(certificate)
    except BadCertificateError as error:
        raise InvalidArgumentError(f"the current root CA cannot sign the next: {error}") from error


def needs_external_cross_signing(root: api.RootCA) -> bool:
    """Return whether an external CA must cross-sign because the root key is unavailable."""
    is_rotating = root.HasField("root_rotation")
    return is_rotating and not (root.ca_key or root.root_rotation.cross_signed_ca_cert)


def _check_signing_root(certificate: bytes, key: bytes, now: float) -> None:
    check_root(certificate, now)
    if key:
        RootCA(certificate, key).signer()


def _require_external_ca(reachable: Collection[Endpoint], root: bytes, name: str) -> None:
    if not any(signing_root == root for _, signing_root in reachable):
        raise InvalidArgumentError(
            "there must be at least one valid, reachable external CA corresponding to the"
            f" {name} CA certificate"
        )


def _copy(root: api.RootCA, version: int) -> api.RootCA:
    copy = api.RootCA()
    copy.CopyFrom(root)
    copy.last_forced_rotation = version
    return copy


def _normalize_pem(pem: bytes, default: bytes) -> bytes:
    """Normalize a PEM. SwarmKit clients may send whitespace for an unset certificate."""
    return normalize_pem(pem) if pem.strip() else default

"""Build TLS contexts and gRPC credentials from a node's certificates."""

import math
import os
import ssl
from dataclasses import replace
from typing import Any, Final

import grpc

from swarmd.common import https
from swarmd.security.certificates import NodeCertificates
from swarmd.security.identity import ROLES, Identity
from swarmd.security.root_ca import control_certificate
from swarmd.system import libc

_CIPHERS: Final = "ECDHE+AESGCM:ECDHE+CHACHA20"
_ALPN: Final = ["h2"]
_NO_CHECK_TIME: Final = 0x200000  # X509_V_FLAG_NO_CHECK_TIME, which the ssl module does not export


def remote_context(certificates: NodeCertificates) -> ssl.SSLContext:
    """Build the remote port's context, in which client certificates are optional but verified."""
    context = _server_context(certificates)
    context.verify_mode = ssl.CERT_OPTIONAL
    context.load_verify_locations(cadata=certificates.root_pem.decode())
    return context


def local_context(certificates: NodeCertificates) -> ssl.SSLContext:
    """Build the control socket's context. File permissions replace client certificates."""
    return _server_context(certificates)


def timeless_context(certificates: NodeCertificates) -> ssl.SSLContext:
    """Build the control socket's context for times at which the node's certificate is invalid."""
    return local_context(replace(certificates, certificate_pem=control_certificate(certificates)))


def client_context(certificates: NodeCertificates, roots_pem: bytes) -> ssl.SSLContext:
    """Build a mutual TLS context that verifies an external server's chain and hostname."""
    context = _client_context(roots_pem)
    _load_cert_chain(context, certificates)
    return context


def manager_context(
    root_pem: bytes, certificates: NodeCertificates | None = None
) -> ssl.SSLContext:
    """Build a client context that verifies a manager in the same way as grpcio."""
    context = _client_context(root_pem)
    context.set_alpn_protocols(_ALPN)
    if certificates is not None:
        _load_cert_chain(context, certificates)
    return context


def disable_time_checks(context: ssl.SSLContext) -> ssl.SSLContext:
    """Make the context accept expired and not yet valid certificates, and return it."""
    context.verify_flags |= _NO_CHECK_TIME
    return context


def channel_credentials(certificates: NodeCertificates) -> grpc.ChannelCredentials:
    """Build mutual TLS credentials for a channel to a manager."""
    return grpc.ssl_channel_credentials(
        certificates.root_pem, certificates.key_pem, certificates.certificate_pem
    )


def get_peer_identity(tls: ssl.SSLObject, now: float = 0.0) -> Identity | None:
    """Return the peer's identity after the handshake, or None without a valid node certificate.

    A resumed TLS 1.2 session was verified earlier, but its certificate may have expired since. Omit
    `now` to skip the expiry check.
    """
    certificate = tls.getpeercert()
    if not certificate or ssl.cert_time_to_seconds(str(certificate["notAfter"])) < now:
        return None
    subject: Any = certificate["subject"]
    names: dict[str, str] = dict(pair for part in subject for pair in part)
    role = names.get("organizationalUnitName", "")
    if role not in ROLES:
        return None
    return Identity(names.get("commonName", ""), role, names.get("organizationName", ""))


def get_peer_expiry(tls: ssl.SSLObject) -> float:
    """Return the expiry time of the peer's certificate, or infinity if it has none."""
    certificate = tls.getpeercert()
    return ssl.cert_time_to_seconds(str(certificate["notAfter"])) if certificate else math.inf


def _client_context(roots_pem: bytes) -> ssl.SSLContext:
    context = https.create_context(system_roots=False)
    context.load_verify_locations(cadata=roots_pem.decode())
    return context


def _server_context(certificates: NodeCertificates) -> ssl.SSLContext:
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.minimum_version = ssl.TLSVersion.TLSv1_2
    context.set_ciphers(_CIPHERS)
    context.set_alpn_protocols(_ALPN)
    # OpenSSL does not verify the certificate of a resumed session again, so avoid resumption.
    context.options |= ssl.OP_NO_TICKET | ssl.OP_NO_RENEGOTIATION
    context.num_tickets = 0
    _load_cert_chain(context, certificates)
    return context


def _load_cert_chain(context: ssl.SSLContext, certificates: NodeCertificates) -> None:
    """Load the key and certificate through a memfd.

    The ssl module reads keys only from files, and OpenSSL rejects the headers in the node key file.
    """
    descriptor = libc.memfd_create("swarm-node")
    try:
        os.write(descriptor, certificates.key_pem + certificates.certificate_pem)
        context.load_cert_chain(f"/proc/self/fd/{descriptor}")
    finally:
        os.close(descriptor)

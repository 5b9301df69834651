"""Client for an external CA that implements the CFSSL signing API.

    POST the URL (…/api/v1/cfssl/sign) over TLS, with this manager's certificate
    {"certificate_request": PEM, "subject": …, "hosts": […], "profile": …, "extensions": […]}
    ─▶ 200 {"success": true, "result": {"certificate": PEM}, "errors": []}
    ─▶ 400 {"success": false, "result": null, "errors": [{"code": 1200, "message": "…"}]}

The server's TLS certificate must be issued by the root that it signs for.
"""

import http.client
import json
import socket
import ssl
from collections.abc import Sequence
from dataclasses import dataclass
from typing import Any, Final
from urllib.parse import SplitResult, urlsplit

from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.x509.oid import NameOID

from swarmd.common import masking
from swarmd.errors import UnavailableError
from swarmd.security.certificates import BadCertificateError, NodeCertificates, parse_chain
from swarmd.security.identity import CA, MANAGER, Identity
from swarmd.security.root_ca import RootCA, check_intermediate, normalize_pem
from swarmd.security.tls import client_context

TIMEOUT_SECONDS: Final = 5.0
CROSS_SIGN_PROFILE: Final = "CA"
"""The CFSSL signing profile for intermediates. SwarmKit uses the same name."""
_SUBJECT_KEYS: Final = {
    NameOID.COUNTRY_NAME: "C",
    NameOID.STATE_OR_PROVINCE_NAME: "ST",
    NameOID.LOCALITY_NAME: "L",
    NameOID.ORGANIZATION_NAME: "O",
    NameOID.ORGANIZATIONAL_UNIT_NAME: "OU",
}
_MAX_RESPONSE_BYTES: Final = 256 << 10
_MAX_REASON_LENGTH: Final = 300
_HTTPS_PORT: Final = 443
_SERVER_ERROR: Final = http.client.INTERNAL_SERVER_ERROR
_RETRYABLE_STATUSES: Final = frozenset({http.client.REQUEST_TIMEOUT, http.client.TOO_MANY_REQUESTS})


class ExternalCAError(UnavailableError):
    """No external CA signed the request, but a retry may succeed."""


@dataclass(frozen=True, slots=True)
class ExternalCA:
    """A list of CA servers to try in order. `roots_pem` verifies their TLS certificates."""

    urls: Sequence[str]
    roots_pem: bytes
    client_certificates: NodeCertificates
    intermediates: bytes = b""

    def sign(self, request_pem: bytes, node: Identity) -> bytes:
        """Request a node certificate and return it with its intermediates. This call blocks.

        Raises BadCertificateError if every CA rejects the request, or ExternalCAError if none signs
        and at least one is unavailable.
        """
        return (
            self._request_certificate(_build_sign_request(request_pem, node)) + self.intermediates
        )

    def cross_sign(self, new_root: RootCA) -> bytes:
        """Cross-sign `new_root` as an intermediate of the current root. This call blocks.

        Raises ExternalCAError if no CA is available, or BadCertificateError for an invalid result.
        """
        intermediate = normalize_pem(self._request_certificate(_build_cross_sign_request(new_root)))
        check_intermediate(intermediate, self.roots_pem, new_root.certificate_pem)
        return intermediate

    def _request_certificate(self, request: dict[str, Any]) -> bytes:
        """Return the first certificate issued. One CA may sign a request that another rejects."""
        failures, refusals = [], []
        body = json.dumps(request).encode()
        for url in self.urls:
            try:
                chain = _parse_response(*_post(url, body, self._make_tls_context()))
                parse_chain(chain)
            except BadCertificateError as error:
                refusals.append(f"{masking.hide_credentials(url)}: {error}")
            except (OSError, http.client.HTTPException, ValueError) as error:
                failures.append(f"{masking.hide_credentials(url)}: {error}")
            else:
                return chain
        if not failures:
            raise BadCertificateError(f"the external CA refused: {'; '.join(refusals)}")
        raise ExternalCAError(f"no external CA is available: {'; '.join([*failures, *refusals])}")

    def is_reachable(self, url: str) -> bool:
        """Return whether a mutual TLS handshake with the server succeeds. This call blocks."""
        try:
            parts = _parse_url(url)
            address = (str(parts.hostname), parts.port or _HTTPS_PORT)
            with (
                socket.create_connection(address, TIMEOUT_SECONDS) as sock,
                self._make_tls_context().wrap_socket(sock, server_hostname=parts.hostname),
            ):
                return True
        except (OSError, ValueError):
            return False

    def _make_tls_context(self) -> ssl.SSLContext:
        return client_context(self.client_certificates, self.roots_pem)


def _build_sign_request(request_pem: bytes, node: Identity) -> dict[str, Any]:
    names = [node.role, node.node_id, *([CA] if node.role == MANAGER else [])]
    subject = {"CN": node.node_id, "names": [{"OU": node.role, "O": node.cluster_id}]}
    return {"certificate_request": request_pem.decode(), "hosts": names, "subject": subject}


def _build_cross_sign_request(new_root: RootCA) -> dict[str, Any]:
    """Build the same request as SwarmKit.

    The basic constraints are passed separately, because CFSSL copies only names from a CSR.
    """
    root = parse_chain(new_root.certificate_pem)[0]
    constraints = root.extensions.get_extension_for_class(x509.BasicConstraints)
    extension = {
        "id": constraints.oid.dotted_string,
        "critical": constraints.critical,
        "value": constraints.value.public_bytes().hex(),
    }
    names = {
        _SUBJECT_KEYS[attribute.oid]: str(attribute.value)
        for attribute in root.subject
        if attribute.oid in _SUBJECT_KEYS
    }
    common_names = root.subject.get_attributes_for_oid(NameOID.COMMON_NAME)
    request = x509.CertificateSigningRequestBuilder().subject_name(root.subject)
    request = request.add_extension(constraints.value, constraints.critical)
    signed = request.sign(new_root.signer().key, hashes.SHA256())
    return {
        "certificate_request": signed.public_bytes(serialization.Encoding.PEM).decode(),
        "hosts": [],
        "subject": {"CN": str(common_names[0].value) if common_names else "", "names": [names]},
        "profile": CROSS_SIGN_PROFILE,
        "extensions": [extension],
    }


def _post(url: str, body: bytes, context: ssl.SSLContext) -> tuple[int, bytes]:
    parts = _parse_url(url)
    connection = http.client.HTTPSConnection(
        str(parts.hostname), parts.port or _HTTPS_PORT, timeout=TIMEOUT_SECONDS, context=context
    )
    try:
        path = parts.path or "/"
        target = f"{path}?{parts.query}" if parts.query else path
        connection.request("POST", target, body, {"Content-Type": "application/json"})
        response = connection.getresponse()
        return response.status, response.read(_MAX_RESPONSE_BYTES)
    finally:
        connection.close()


def _parse_response(status: int, content: bytes) -> bytes:
    """Return the certificate in a CFSSL response.

    Raises BadCertificateError if the request was rejected. Raises ValueError for a malformed
    response or a temporary failure, such as a 5xx status.
    """
    try:
        reply = json.loads(content)
    except ValueError:
        reply = None
    match reply:
        case {"success": True, "result": {"certificate": str(certificate)}}:
            return certificate.encode()
        case {"success": False} if status < _SERVER_ERROR and status not in _RETRYABLE_STATUSES:
            raise BadCertificateError(_format_errors(reply))
        case {"success": False}:
            raise ValueError(f"HTTP status {status}: {_format_errors(reply)}")
        case _ if status != http.client.OK:
            raise ValueError(f"HTTP status {status}")
        case _:
            raise ValueError("invalid CFSSL response")


def _format_errors(reply: dict[str, Any]) -> str:
    """Join the error messages of a CFSSL response."""
    match reply.get("errors"):
        case [*errors] if errors and all(isinstance(error, dict) for error in errors):
            text = "; ".join(str(error.get("message", error)) for error in errors)
        case other:
            text = str(other or "no reason given")
    return text[:_MAX_REASON_LENGTH]


def _parse_url(url: str) -> SplitResult:
    parts = urlsplit(url)
    if parts.scheme != "https" or not parts.hostname:
        raise ValueError("an external CA requires an https:// URL")
    return parts

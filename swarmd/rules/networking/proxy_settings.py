"""The settings of the HTTPS proxy, and their validation."""

import ipaddress
from typing import Final
from urllib.parse import urlsplit

from swarmd import api
from swarmd.api.protos.proxy_pb2 import ProxySettings
from swarmd.errors import InvalidArgumentError
from swarmd.rules.networking.domain_names import parse_name
from swarmd.rules.scheduling import constraints

ID: Final = "proxy"
"""The kind and the ID of the stored settings."""
FORMAT: Final = 1
PORTS: Final = (80, 443)
MIN_NGINX: Final = "1.20"  # the first stable release with -e and ssl_reject_handshake
HTTP_BLOCK: Final = ""
"""The key of the include file that belongs to no domain."""
LETS_ENCRYPT: Final = "https://acme-v02.api.letsencrypt.org/directory"
MAX_FILE_BYTES: Final = 64 << 10
_MAX_QUOTED_CHARS: Final = 200


def directory(settings: ProxySettings) -> str:
    return settings.acme_directory or LETS_ENCRYPT


def why_no_acme(settings: ProxySettings) -> str:
    """Return why certificates may not be requested from the ACME directory, or "" if they may."""
    if settings.accepted_directory == (url := directory(settings)):
        return ""
    authority = (
        "Let's Encrypt (https://letsencrypt.org/repository/)" if url == LETS_ENCRYPT else url
    )
    return (
        f"certificates for public names need your consent to the terms of {authority}:"
        " run `swarmctl proxy enable --accept-terms`"
    )


def conflicting_port(endpoint: api.EndpointSpec) -> int:
    """Return a port of the proxy that the endpoint publishes on every node, or 0."""
    return next(
        (
            port.published_port
            for port in endpoint.ports
            if port.published_port in PORTS
            and (port.protocol, port.publish_mode) == (port.TCP, port.INGRESS)
        ),
        0,
    )


def validate(settings: ProxySettings) -> None:
    """Normalize the settings in place, or raise InvalidArgumentError."""
    try:
        constraints.parse(settings.constraints)
    except constraints.InvalidConstraintError as error:
        raise InvalidArgumentError(f"invalid --constraint: {error}") from error
    settings.trusted_proxies[:] = dict.fromkeys(map(_parse_network, settings.trusted_proxies))
    if settings.proxy_protocol and not settings.trusted_proxies:
        raise InvalidArgumentError(
            "--proxy-protocol needs the load balancer's address: add --trusted-proxy, or use"
            " --no-proxy-protocol"
        )
    if not _is_https(directory(settings)):
        raise InvalidArgumentError("invalid --acme-directory: must be an https:// URL")
    for name, text in settings.includes.items():
        try:
            if name != HTTP_BLOCK and parse_name(name) != name:
                raise InvalidArgumentError(f"invalid --domain: use {parse_name(name)}")
        except ValueError as error:
            raise InvalidArgumentError(f"invalid --domain: {error}") from error
        if len(text.encode()) > MAX_FILE_BYTES:
            raise InvalidArgumentError(f"an include file has at most {MAX_FILE_BYTES:,} bytes")


def _parse_network(text: str) -> str:
    try:
        network = ipaddress.ip_network(text, strict=False)
    except ValueError:
        network = None
    if network is None or "%" in text:  # A zone ID can be any text.
        raise InvalidArgumentError(
            f"invalid --trusted-proxy {text[:_MAX_QUOTED_CHARS]!r}: must be an IP address or a"
            " network such as 10.0.0.0/24"
        )
    return str(network)


def _is_https(text: str) -> bool:
    try:
        url = urlsplit(text)
        return url.scheme == "https" and bool(url.hostname) and url.port != 0 and "@" not in text
    except ValueError:
        return False

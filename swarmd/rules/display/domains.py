"""Describe the certificate of a domain."""

from urllib.parse import urlsplit

from swarmd.api.protos.proxy_pb2 import DomainStatus


def display_issuer(status: DomainStatus) -> str:
    """Return the host of an ACME directory, `local`, or `secret:` and a secret's name."""
    return urlsplit(status.issuer).netloc or status.issuer


def awaits_retry(status: DomainStatus, now: float) -> bool:
    """Return whether a request for a certificate has failed and the next attempt is not yet due."""
    return bool(status.failures and status.errors) and status.next_attempt_at > now

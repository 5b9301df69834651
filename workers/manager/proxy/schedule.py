"""When to request a certificate.

Let's Encrypt allows five failed validations of a name in an hour, and five certificates for it in a
week. The schedule depends only on the stored record, so it holds across restarts and leaders.
"""

from typing import Final

from swarmd.api.protos.proxy_pb2 import Domain

_DAY: Final = 86400.0
_SHORTEST_REPEATED_DELAY: Final = 1200.0
_DELAYS: Final = (60.0, 300.0, 900.0, *[_SHORTEST_REPEATED_DELAY] * 3, *[3600.0] * 24, _DAY / 4)
_CLOCK_ERROR_SECONDS: Final = 3600.0
_MAX_WARNING_SECONDS: Final = 21 * _DAY
_RETRIES_PER_LIFETIME: Final = 20


def due_at(domain: Domain, issuer: str, now: float, settings_changed_at: float) -> float:
    """Return the earliest time for the next request to `issuer`.

    A change of the settings shortens a long delay. Times in the future were written with a wrong
    clock, and delay nothing.
    """
    latest = now + _CLOCK_ERROR_SECONDS
    lifetime = domain.not_after - domain.not_before if domain.issuer == issuer else 0.0
    is_usable = lifetime and domain.not_before <= latest
    due = domain.not_before + lifetime * 2 / 3 if is_usable else 0.0
    if domain.requested_from != issuer or domain.attempted_at > latest:
        return due
    if not domain.failures:  # With a wrong clock, a new certificate can seem to be due at once.
        return max(due, domain.attempted_at + lifetime / 3)
    delay = _DELAYS[min(domain.failures, len(_DELAYS)) - 1]
    if settings_changed_at > domain.attempted_at:
        delay = min(delay, _SHORTEST_REPEATED_DELAY)
    if lifetime:
        delay = min(delay, lifetime / _RETRIES_PER_LIFETIME)
    return max(due, domain.attempted_at + delay, domain.retry_after)


def warns_at(domain: Domain) -> float:
    """Return when a certificate that only its owner can renew becomes a problem."""
    return domain.not_after - min(_MAX_WARNING_SECONDS, (domain.not_after - domain.not_before) / 3)


def forgets_at(domain: Domain) -> float:
    """Return when to delete an unused record. Until then, a new deployment can reuse it."""
    return max(domain.not_after, domain.attempted_at + _DAY, domain.retry_after)

"""When to request a certificate.

Let's Encrypt allows a name five failed validations and five certificates, and refills these budgets
evenly over an hour and a week. The schedule depends only on the stored record, so it holds across
restarts and leaders.
"""

from typing import Any, Final

from swarmd.api.protos.proxy_pb2 import Domain

_DAY: Final = 86400.0
_SHORTEST_REPEATED_DELAY: Final = 1200.0
_DELAYS: Final = (60.0, 300.0, 900.0, *[_SHORTEST_REPEATED_DELAY] * 3, *[3600.0] * 24, _DAY / 4)
_CLOCK_ERROR_SECONDS: Final = 3600.0
_MAX_WARNING_SECONDS: Final = 21 * _DAY
_RETRIES_PER_LIFETIME: Final = 20
_BUDGET: Final = 5
_FAILURE_SECONDS: Final = 3600.0 / _BUDGET
_CERTIFICATE_SECONDS: Final = 7 * _DAY / _BUDGET


def due_at(domain: Domain, issuer: str, now: float, settings_changed_at: float) -> float:
    """Return the earliest time for the next request to `issuer`.

    A change of the settings shortens a long delay. Times in the future were written with a wrong
    clock, and delay nothing.
    """
    if domain.expedited:
        return allowed_at(domain, issuer, now)
    latest = now + _CLOCK_ERROR_SECONDS
    lifetime = domain.not_after - domain.not_before if domain.issuer == issuer else 0.0
    is_usable = lifetime and domain.not_before <= latest
    due = _renews_at(domain) if is_usable else 0.0
    if not _has_history(domain, issuer, now):
        return due
    if not domain.failures:  # With a wrong clock, a new certificate can seem to be due at once.
        return max(due, domain.attempted_at + lifetime / 3)
    delay = _DELAYS[min(domain.failures, len(_DELAYS)) - 1]
    if settings_changed_at > domain.attempted_at:
        delay = min(delay, _SHORTEST_REPEATED_DELAY)
    # One failure stays in reserve for an expedited attempt.
    affordable_at = domain.failures_refilled_at - (_BUDGET - 2) * _FAILURE_SECONDS
    delay = max(delay, affordable_at - domain.attempted_at)
    if lifetime:
        delay = min(delay, lifetime / _RETRIES_PER_LIFETIME)
    return max(domain.attempted_at + delay, domain.retry_after)


def allowed_at(domain: Domain, issuer: str, now: float) -> float:
    """Return when the CA's limits allow a request ahead of the schedule."""
    if not _has_history(domain, issuer, now):
        return 0.0
    affordable_at = max(
        domain.failures_refilled_at - (_BUDGET - 1) * _FAILURE_SECONDS,
        domain.certificates_refilled_at - (_BUDGET - 1) * _CERTIFICATE_SECONDS,
    )
    if domain.issuer == issuer:  # The CA of a short-lived certificate has other limits.
        pause = (domain.not_after - domain.not_before) / _RETRIES_PER_LIFETIME
        affordable_at = min(affordable_at, max(_renews_at(domain), domain.attempted_at + pause))
    return max(affordable_at, domain.retry_after)


def count_attempt(domain: Domain, issuer: str, now: float) -> dict[str, Any]:
    """Return the fields that record an order, which counts as a failure until it succeeds."""
    past = domain if _has_history(domain, issuer, now) else Domain()
    return {
        "requested_from": issuer,
        "attempted_at": now,
        "failures": past.failures + 1,
        "retry_after": 0,
        "expedited": False,
        "reach": past.reach,
        "failures_refilled_at": _spend(past.failures_refilled_at, _FAILURE_SECONDS, now),
        "certificates_refilled_at": past.certificates_refilled_at,
    }


def count_certificate(domain: Domain, now: float) -> dict[str, float]:
    """Return the budgets after the order in progress has succeeded."""
    refilled_at = domain.certificates_refilled_at
    if domain.issuer != domain.requested_from or now < _renews_at(domain):
        # Regular renewals are free: a CA that issues short-lived certificates must allow them.
        refilled_at = _spend(refilled_at, _CERTIFICATE_SECONDS, now)
    return {
        "failures_refilled_at": domain.failures_refilled_at - _FAILURE_SECONDS,
        "certificates_refilled_at": refilled_at,
    }


def _renews_at(domain: Domain) -> float:
    return domain.not_before + (domain.not_after - domain.not_before) * 2 / 3


def _has_history(domain: Domain, issuer: str, now: float) -> bool:
    return domain.requested_from == issuer and domain.attempted_at <= now + _CLOCK_ERROR_SECONDS


def _spend(refilled_at: float, seconds: float, now: float) -> float:
    return min(max(refilled_at, now) + seconds, now + _BUDGET * seconds)


def warns_at(domain: Domain) -> float:
    """Return when a certificate that only its owner can renew becomes a problem."""
    return domain.not_after - min(_MAX_WARNING_SECONDS, (domain.not_after - domain.not_before) / 3)


def forgets_at(domain: Domain) -> float:
    """Return when to delete an unused record. Until then, a new deployment can reuse it."""
    return max(domain.not_after, domain.attempted_at + _DAY, domain.retry_after)

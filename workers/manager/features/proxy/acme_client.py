"""Obtain a certificate with certbot's `acme` library, and explain the CA's errors.

Every proxy node answers HTTP-01 challenges without state, so nothing is published for an order.
"""

import logging
import re
import threading
import time
from collections.abc import Callable
from datetime import datetime, timedelta
from http import HTTPStatus
from typing import Any, Final

import requests
from acme import challenges, client, crypto_util, errors, messages
from josepy import b64, jwa, jwk
from josepy.errors import Error as JoseError

from swarmd import __version__
from swarmd.api.protos.proxy_pb2 import ProxySettings
from swarmd.common.https_adapter import HttpsAdapter
from swarmd.errors import SwarmError
from swarmd.rules.networking import proxy_settings
from swarmd.security.certificates import key_pem
from workers.manager.features.proxy.certificates import new_key

_REQUEST_SECONDS: Final = 30
_ORDER_SECONDS: Final = 120
_ISSUANCE_SECONDS: Final = 600
_MAX_PAUSE_SECONDS: Final = 30
_RATE_LIMIT_SECONDS: Final = 3600
_MAX_RETRY_AFTER_SECONDS: Final = 7 * 86400.0
_CHALLENGE_PATH: Final = re.compile(r"/\.well-known/acme-challenge/[\w-]+")  # new in each order
_OTHER_SERVER: Final = (
    "another server answered on port 80: point the A and AAAA records of {name} at a proxy node,"
    " or make that server forward /.well-known/acme-challenge/"
)
_ADVICE: Final = {
    "dns": "the CA cannot resolve {name}: add an A or AAAA record with a proxy node's address",
    "connection": (
        "the CA cannot connect to {name} on port 80: check that its A and AAAA records point at a"
        " proxy node, and that the firewall allows the port"
    ),
    "tls": (
        "port 80 of {name} redirects to HTTPS, where the handshake fails: pass port 443 to a proxy"
        " node, or exempt /.well-known/acme-challenge/ from the redirect"
    ),
    "unauthorized": _OTHER_SERVER,
    "incorrectResponse": _OTHER_SERVER,
    "caa": "a CAA record of {name} forbids this CA: add the CA to the record",
    "rateLimited": "the CA's rate limit is reached: wait for the next attempt",
    "rejectedIdentifier": (
        "the CA does not accept {name}: use a public name, or set domain_ca to local"
    ),
}
# ACME has no error types for these cases, so only the detail identifies them.
_DEACTIVATED: Final = re.compile(r"account\b.*\bdeactivated", re.IGNORECASE)
_PAUSED: Final = "/unpause?"
_ADVICE_BY_DETAIL: Final = {
    _PAUSED: "the CA has paused {name}: open its link, then run `swarmctl domain renew {name}`",
    "looking up CAA": (
        "the name servers of {name} fail on CAA queries: check DNSSEC, or ask the DNS provider"
    ),
    "SERVFAIL looking up": "the name servers of {name} fail: check the NS records and DNSSEC",
}
_registration: Final = threading.Lock()  # The first orders must not each create the account.
logging.getLogger("acme").setLevel(logging.WARNING)  # It logs whole requests and responses.


class OrderError(SwarmError):
    """The CA did not issue a certificate, and wants no request for `wait_seconds`."""

    def __init__(self, message: str, wait_seconds: float = 0.0) -> None:
        super().__init__(message)
        self.wait_seconds = wait_seconds


class UnreachableError(OrderError):
    """The CA could not connect to an address of the name."""


class DeactivatedError(OrderError):
    """The CA will never accept the account's key again."""


def thumbprint(account_key: bytes) -> str:
    """Return the part of each challenge response that identifies the account."""
    return b64.b64encode(jwk.JWK.load(account_key).thumbprint()).decode()


def obtain(settings: ProxySettings, account_key: bytes, name: str) -> bytes:
    """Return a PEM chain and its new key, or raise OrderError. This function blocks."""
    url, responses = proxy_settings.directory(settings), list[requests.Response]()
    network = client.ClientNetwork(
        jwk.JWK.load(account_key),
        alg=jwa.ES256,
        user_agent=f"swarmd/{__version__}",
        timeout=_REQUEST_SECONDS,
    )
    with network.session as session:
        session.mount("https://", HttpsAdapter(system_roots=True, extra_roots=settings.acme_ca))
        session.hooks["response"].append(lambda response, **_: responses.append(response))
        try:
            acme = client.ClientV2(client.ClientV2.get_directory(url, network), network)
            return _order(acme, name, responses)
        except errors.ValidationError as error:
            failed = error.failed_authzrs[0].body.challenges
            problem = next(challenge.error for challenge in failed if challenge.error)
            kind = UnreachableError if problem.code == "connection" else OrderError
            raise kind(_explain(problem, name, _ADVICE)) from error
        except errors.IssuanceError as error:
            raise OrderError(_explain(error.error, name, _ADVICE)) from error
        except (messages.Error, errors.ClientError) as error:
            raise _refusal(error, responses[-1], url, name) from error
        except errors.TimeoutError as error:
            raise OrderError(f"{url} did not complete the order in time") from error
        except requests.exceptions.SSLError as error:
            advice_text = "check the leader's clock, or pass the CA's root with --acme-ca"
            raise OrderError(f"cannot verify the certificate of {url}: {advice_text}") from error
        except (requests.ConnectionError, requests.Timeout) as error:
            advice_text = "allow outgoing HTTPS and DNS on all managers, and check the URL"
            raise OrderError(f"the leader cannot connect to {url}: {advice_text}") from error
        except (errors.Error, JoseError, OSError, ValueError, KeyError) as error:
            status = f"status {responses[-1].status_code}" if responses else type(error).__name__
            raise _unexpected(url, status) from error


def _refusal(error: Exception, response: requests.Response, url: str, name: str) -> OrderError:
    """Explain an error response. Those of a load balancer, or to HEAD, have no problem document."""
    status, problem = response.status_code, error if isinstance(error, messages.Error) else None
    detail = (problem and problem.detail) or f"status {status}"
    if _is_outage(response) or (status == HTTPStatus.TOO_MANY_REQUESTS and problem is None):
        message = f"the CA is unavailable or busy: wait for the next attempt ({detail})"
        return OrderError(message, _retry_seconds(response, 0))
    if problem is None:
        return _unexpected(url, detail)
    if problem.code == "unauthorized" and _DEACTIVATED.search(detail):
        return DeactivatedError("the ACME account is deactivated: the next attempt uses a new one")
    advice = {code: _ADVICE[code] for code in ("caa", "rateLimited", "rejectedIdentifier")}
    default = _RATE_LIMIT_SECONDS if problem.code == "rateLimited" and _PAUSED not in detail else 0
    return OrderError(_explain(problem, name, advice), _retry_seconds(response, default))


def _unexpected(url: str, cause: str) -> OrderError:
    return OrderError(
        f"unexpected response from {url} ({cause}): check that it is an ACME directory"
    )


def _order(acme: client.ClientV2, name: str, responses: list[requests.Response]) -> bytes:
    with _registration:
        try:
            acme.new_account(messages.NewRegistration.from_data(terms_of_service_agreed=True))
        except errors.ConflictError as existing:
            account = messages.RegistrationResource(uri=existing.location, body=None)
            acme.net.account = account
    key = key_pem(new_key())
    order = acme.new_order(crypto_util.make_csr(key, [name]))
    for authorization in order.authorizations:
        if authorization.body.status != messages.STATUS_PENDING:
            continue  # The CA remembers an earlier validation.
        offered: list[Any] = authorization.body.challenges
        challenge = next(
            (offer for offer in offered if isinstance(offer.chall, challenges.HTTP01)), None
        )
        if challenge is None:
            raise OrderError("the CA offers no HTTP-01 challenge: set domain_certificate instead")
        acme.answer_challenge(challenge, challenge.response(acme.net.key))
    _poll(acme.poll_authorizations, order, _ORDER_SECONDS, responses)
    # This sends the CSR only if the order still needs it, so it is safe to repeat.
    order = _poll(acme.poll_finalization, order, _ISSUANCE_SECONDS, responses)
    return f"{order.fullchain_pem}\n".encode() + key


def _poll(
    step: Callable[[messages.OrderResource, datetime], messages.OrderResource],
    order: messages.OrderResource,
    seconds: float,
    responses: list[requests.Response],
) -> messages.OrderResource:
    """Repeat a step during an outage, because an abandoned certificate counts against a limit."""
    deadline, backoff = _now() + timedelta(seconds=seconds), 1
    while True:
        try:
            return step(order, deadline)
        except (messages.Error, errors.ClientError, requests.RequestException) as error:
            is_transient = isinstance(error, requests.RequestException) or _is_outage(responses[-1])
            pause = max(backoff, _retry_seconds(responses[-1], 0))
            if not is_transient or _now() + timedelta(seconds=pause) >= deadline:
                raise
        time.sleep(pause)
        backoff = min(2 * backoff, _MAX_PAUSE_SECONDS)


def _is_outage(response: requests.Response) -> bool:
    return response.status_code >= HTTPStatus.INTERNAL_SERVER_ERROR


def _retry_seconds(response: requests.Response, default: int) -> float:
    wait = client.ClientV2.retry_after(response, default) - _now()
    return min(wait.total_seconds(), _MAX_RETRY_AFTER_SECONDS)


def _explain(problem: messages.Error, name: str, advice: dict[str, str]) -> str:
    detail = _CHALLENGE_PATH.sub("/…", problem.detail or problem.typ)
    summary = next(
        (text for marker, text in _ADVICE_BY_DETAIL.items() if marker in detail),
        advice.get(problem.code or "", "the CA refused the order"),
    )
    return f"{summary.format(name=name)} ({detail})"


def _now() -> datetime:
    return datetime.now()  # noqa: DTZ005 - the library uses naive local times

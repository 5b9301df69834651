"""Obtain a certificate with certbot's `acme` library, and explain the CA's errors.

Every proxy node answers HTTP-01 challenges without state, so nothing is published for an order.
"""

import logging
import re
import threading
from datetime import datetime, timedelta
from typing import Any, Final

import requests
from acme import challenges, client, crypto_util, errors, messages
from josepy import b64, jwa, jwk
from josepy.errors import Error as JoseError

from swarmd import __version__
from swarmd.api.networking import proxy_settings
from swarmd.api.protos.proxy_pb2 import ProxySettings
from swarmd.errors import SwarmError
from swarmd.https_adapter import HttpsAdapter
from swarmd.security.certificates import key_pem
from workers.manager.proxy.certificates import new_key

_REQUEST_SECONDS: Final = 30
_ORDER_SECONDS: Final = 120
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
    "unauthorized": _OTHER_SERVER,
    "incorrectResponse": _OTHER_SERVER,
    "caa": "a CAA record of {name} forbids this CA: add the CA to the record",
    "rateLimited": "the CA's rate limit is reached: wait for the next attempt",
    "rejectedIdentifier": (
        "the CA does not accept {name}: use a public name, or set domain_ca to local"
    ),
}
_registration: Final = threading.Lock()  # The first orders must not each create the account.
logging.getLogger("acme").setLevel(logging.WARNING)  # It logs whole requests and responses.


class OrderError(SwarmError):
    """The CA did not issue a certificate, and wants no request for `wait_seconds`."""

    def __init__(self, message: str, wait_seconds: float = 0.0) -> None:
        super().__init__(message)
        self.wait_seconds = wait_seconds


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
            return _order(
                client.ClientV2(client.ClientV2.get_directory(url, network), network), name
            )
        except errors.ValidationError as error:
            failed = error.failed_authzrs[0].body.challenges
            problem = next(challenge.error for challenge in failed if challenge.error)
            raise OrderError(_explain(problem, name, _ADVICE)) from error
        except errors.IssuanceError as error:
            raise OrderError(_explain(error.error, name, _ADVICE)) from error
        except messages.Error as error:
            advice = {code: _ADVICE[code] for code in ("caa", "rateLimited", "rejectedIdentifier")}
            default = _RATE_LIMIT_SECONDS if error.code == "rateLimited" else 0
            wait = client.ClientV2.retry_after(responses[-1], default) - _now()
            seconds = min(wait.total_seconds(), _MAX_RETRY_AFTER_SECONDS)
            raise OrderError(_explain(error, name, advice), seconds) from error
        except errors.TimeoutError as error:
            raise OrderError(f"{url} did not complete the order in {_ORDER_SECONDS} s") from error
        except requests.exceptions.SSLError as error:
            advice_text = "check the leader's clock, or pass the CA's root with --acme-ca"
            raise OrderError(f"cannot verify the certificate of {url}: {advice_text}") from error
        except (requests.ConnectionError, requests.Timeout) as error:
            advice_text = "allow outgoing HTTPS and DNS on all managers, and check the URL"
            raise OrderError(f"the leader cannot connect to {url}: {advice_text}") from error
        except (errors.Error, JoseError, OSError, ValueError, KeyError) as error:
            status = f"status {responses[-1].status_code}" if responses else type(error).__name__
            raise OrderError(
                f"unexpected response from {url} ({status}): check that it is an ACME directory"
            ) from error


def _order(acme: client.ClientV2, name: str) -> bytes:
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
    order = acme.poll_and_finalize(order, _now() + timedelta(seconds=_ORDER_SECONDS))
    return f"{order.fullchain_pem}\n".encode() + key


def _explain(problem: messages.Error, name: str, advice: dict[str, str]) -> str:
    summary = advice.get(problem.code or "", "the CA refused the order").format(name=name)
    detail = _CHALLENGE_PATH.sub("/…", problem.detail or problem.typ)
    return f"{summary} ({detail})"


def _now() -> datetime:
    return datetime.now()  # noqa: DTZ005 - the library uses naive local times

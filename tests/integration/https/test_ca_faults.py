"""Orders from a real CA that has an outage, or has deactivated the account."""

import io
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor

import pytest
import requests
from acme.client import ClientV2

from swarmd.api.protos.proxy_pb2 import ProxySettings
from swarmd.common.https_adapter import HttpsAdapter
from swarmd.security.certificates import key_pem
from tests.support.host.namespaces import enter_network_namespace
from tests.support.network.networks import Lan
from tests.support.servers.acme import Pebble, pebble
from workers.manager.features.proxy import acme_client, certificates

NAME = "shop.test"


@pytest.fixture
def ca(net: Lan, monkeypatch) -> Iterator[Pebble]:
    monkeypatch.setenv("PEBBLE_VA_ALWAYS_VALID", "1")
    with pebble(net.host()) as ca:
        yield ca


@pytest.fixture
def obtain(ca: Pebble) -> Iterator[Callable[[], bytes]]:
    settings = ProxySettings(acme_directory=ca.directory_url, acme_ca=ca.ca_file.read_text())
    key, namespace = key_pem(certificates.new_key()), f"/run/netns/{ca.host.name}"
    with ThreadPoolExecutor(1, "", enter_network_namespace, (namespace,)) as thread:
        yield lambda: thread.submit(acme_client.obtain, settings, key, NAME).result()


def lose_response(
    monkeypatch, path: str, status: int, body: bytes = b"", wait: int = 0
) -> list[str]:
    """Replace the first response for a path, or drop it if the status is 0."""
    send, lost = HttpsAdapter.send, []

    def send_once(self, request, **options):
        response = send(self, request, **options)
        if path in request.url and not lost:
            lost.append(request.url)
            response.close()
            if not status:
                raise requests.ConnectionError
            response.status_code, response.raw = status, io.BytesIO(body)
            response.headers["Retry-After"] = str(wait)
        return response

    monkeypatch.setattr(HttpsAdapter, "send", send_once)
    return lost


@pytest.mark.parametrize(
    ("path", "status", "body"),
    [
        ("/finalize-order/", 0, b""),
        ("/my-order/", 500, b'{"type": "urn:ietf:params:acme:error:serverInternal"}'),
        ("/certZ/", 503, b"<html>"),
    ],
)
def test_certificate_survives_a_failed_request(
    ca: Pebble, obtain, monkeypatch, *, path, status, body
):
    lost = lose_response(monkeypatch, path, status, body)

    assert isinstance(certificates.parse_bundle(obtain(), NAME), certificates.Bundle)
    assert (len(lost), ca.orders, ca.issued) == (1, 1, 1)


def test_overloaded_ca_sets_the_delay(obtain, monkeypatch):
    lose_response(monkeypatch, "/nonce-plz", 503, wait=900)

    with pytest.raises(acme_client.OrderError, match="unavailable or busy") as error:
        obtain()

    assert error.value.wait_seconds == pytest.approx(900, abs=60)


def test_deactivated_account_is_recognized(obtain, monkeypatch):
    register = ClientV2.new_account
    monkeypatch.setattr(
        ClientV2,
        "new_account",
        lambda acme, data: acme.deactivate_registration(register(acme, data)),
    )
    for _ in ("in the order", "in the registration"):
        with pytest.raises(acme_client.DeactivatedError):
            obtain()

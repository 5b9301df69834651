"""Every HTTPS client accepts and refuses the same certificates, on every version of Python."""

import asyncio
import contextlib
import ipaddress
import ssl
import threading
from datetime import UTC, datetime, timedelta
from http.server import BaseHTTPRequestHandler, HTTPServer
from urllib.parse import urlsplit

import pytest
import urllib3
from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec

from swarmd.api.images import ImageName
from swarmd.ctl.client import registry
from swarmd.features.artifacts import http_requests
from swarmd.security import external_ca, tls
from workers.agent.executors.docker import engine
from workers.common.engine_stream import EngineAddress
from workers.manager.reports.alerts import http_client

PEM = serialization.Encoding.PEM
SECONDS = 30


class Certificate:
    """A certificate without key usages or key identifiers, which strict verification requires."""

    def __init__(self, name, issuer=None, *, address="", days=1):
        self.key = ec.generate_private_key(ec.SECP256R1())
        self.name = x509.Name.from_rfc4514_string(f"CN={name}")
        issuer, now = issuer or self, datetime.now(UTC)
        validity = now - timedelta(2), now + timedelta(days)
        extension = x509.BasicConstraints(ca=True, path_length=None)
        if address:
            extension = x509.SubjectAlternativeName([x509.IPAddress(ipaddress.ip_address(address))])
        builder = x509.CertificateBuilder(
            issuer.name, self.name, self.key.public_key(), 1, *validity
        )
        signed = builder.add_extension(extension, critical=False).sign(issuer.key, hashes.SHA256())
        self.pem = signed.public_bytes(PEM)
        self.key_pem = self.key.private_bytes(
            PEM, serialization.PrivateFormat.PKCS8, serialization.NoEncryption()
        )


class Handler(BaseHTTPRequestHandler):
    def respond(self):
        body = b'{"ApiVersion": "1.41", "schemaVersion": 2}'  # an engine and a registry
        self.send_response(200)
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)

    do_GET = do_HEAD = do_POST = respond  # noqa: N815


@pytest.fixture
def serve(tmp_path, monkeypatch):
    """Provide a function that trusts a CA, starts a server and returns its address."""
    monkeypatch.setenv("no_proxy", "*")
    monkeypatch.setenv("SSL_CERT_FILE", str(tmp_path / "ca.pem"))
    monkeypatch.setenv("DOCKER_CERT_PATH", str(tmp_path))
    monkeypatch.setenv("DOCKER_TLS_VERIFY", "1")
    monkeypatch.setattr(registry, "_is_local", lambda _: False)  # local ones are not verified

    def start(trusted, leaf):
        for name, pem in {"ca": trusted.pem, "cert": leaf.pem, "key": leaf.key_pem}.items():
            (tmp_path / f"{name}.pem").write_bytes(pem)
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        context.load_cert_chain(tmp_path / "cert.pem", tmp_path / "key.pem")
        server = stack.enter_context(HTTPServer(("127.0.0.1", 0), Handler))
        server.socket = context.wrap_socket(server.socket, server_side=True)
        threading.Thread(target=server.serve_forever, args=[0.01], daemon=True).start()
        stack.callback(server.shutdown)
        return f"127.0.0.1:{server.server_port}"

    with contextlib.ExitStack() as stack:
        yield start


def download(address, _):
    http_requests.get(f"https://{address}/", {}, SECONDS).close()


def alert(address, _):
    request = http_client.post(urlsplit(f"https://{address}/"), {}, b"", SECONDS)
    assert asyncio.run(request).status < 300


def resolve_image(address, _):
    assert registry.resolve_tag(ImageName(address, "app", "1"), {}).digest


def call_engine(address, _):
    with engine.connect(f"tcp://{address}") as client:
        assert "1.41" == client.version()["ApiVersion"]


def relay_to_engine(address, _):
    async def connect():
        (await EngineAddress(f"tcp://{address}").connect()).close()

    asyncio.run(connect())


def call_external_ca(address, trusted):
    assert 200 == external_ca._post(f"https://{address}/", b"", tls._client_context(trusted.pem))[0]


CLIENTS = pytest.mark.parametrize(
    "client", [download, alert, resolve_image, call_engine, relay_to_engine, call_external_ca]
)
ROOT = Certificate("root")
UNTRUSTED = Certificate("server", Certificate("other"), address="127.0.0.1")


@CLIENTS
@pytest.mark.parametrize("ca", [ROOT, Certificate("team", ROOT)], ids=["root", "intermediate"])
def test_plain_private_ca_is_accepted(serve, client, ca):
    client(serve(ca, Certificate("server", ca, address="127.0.0.1")), ca)


@CLIENTS
@pytest.mark.parametrize(
    "leaf",
    [
        UNTRUSTED,
        Certificate("server", ROOT, address="127.0.0.2"),
        Certificate("server", ROOT, address="127.0.0.1", days=-1),
    ],
    ids=["untrusted", "wrong host", "expired"],
)
def test_invalid_certificate_is_refused(serve, client, leaf):
    errors = (OSError, urllib3.exceptions.SSLError, registry.RegistryError)
    with pytest.raises(errors, match="certificate"):
        client(serve(ROOT, leaf), ROOT)


def test_registry_can_have_its_own_ca_or_be_insecure(serve, tmp_path, monkeypatch):
    address = serve(Certificate("system"), Certificate("server", ROOT, address="127.0.0.1"))
    (tmp_path / address).mkdir()
    (tmp_path / address / "ca.crt").write_bytes(ROOT.pem)
    monkeypatch.setattr(registry, "_CERTIFICATES", tmp_path)
    resolve_image(address, ROOT)
    monkeypatch.setattr(registry, "_is_local", lambda _: True)
    resolve_image(serve(ROOT, UNTRUSTED), ROOT)


def test_engine_is_not_verified_with_the_system_store(serve, tmp_path, monkeypatch):
    (tmp_path / "system.pem").write_bytes(UNTRUSTED.pem)
    monkeypatch.setenv("SSL_CERT_FILE", str(tmp_path / "system.pem"))
    with pytest.raises(OSError, match="certificate"):
        call_engine(serve(ROOT, UNTRUSTED), ROOT)


def test_download_accepts_a_proxy_with_a_private_ca(serve, monkeypatch):
    address = serve(ROOT, Certificate("server", ROOT, address="127.0.0.1"))
    monkeypatch.setenv("http_proxy", f"https://{address}")
    monkeypatch.setenv("no_proxy", "")
    http_requests.get("http://127.0.0.1:1/", {}, SECONDS).close()

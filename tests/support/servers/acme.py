"""Run the test CA Pebble and its name server on a simulated host, and send HTTPS requests.

with lan() as net, pebble(net.host(), lifetime=60) as ca:
    ca.set_addresses("shop.test", node.host.address)
    node.ctl("proxy", "enable", *ca.options)
    client = Client(net.host(), ca.root)
    client.wait(node.host.address, "https://shop.test/").certificate
"""

import contextlib
import http.client
import json
import shutil
import socket
import ssl
import subprocess
import tempfile
from collections.abc import Iterator, Mapping
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from pathlib import Path
from urllib.parse import urlsplit

import pytest
from cryptography import x509

from tests.support.host.namespaces import enter_network_namespace
from tests.support.network.networks import Host, NetNode
from tests.support.nodes.cluster import wait

_ACME_PORT, _MANAGEMENT_PORT, _DNS_PORT, _DNS_MANAGEMENT_PORT = 14000, 15000, 8053, 8055
_TIMEOUT_SECONDS = 20
_LIFETIME = 90 * 86400
ENVIRONMENT = ("PEBBLE_VA_NOSLEEP=1", "PEBBLE_AUTHZREUSE=0", "PEBBLE_WFE_NONCEREJECT=0")


@dataclass(frozen=True)
class Response:
    status: int
    headers: http.client.HTTPMessage
    text: str
    certificate: x509.Certificate | None
    """The server's certificate, or None for plain HTTP."""


class Client:
    """An HTTP client on a simulated host. It trusts only `root`, a certificate in PEM format."""

    def __init__(self, host: Host, root: str) -> None:
        self._namespace = f"/run/netns/{host.name}"
        self._context = ssl.create_default_context(cadata=root)

    def connect(self, address: str, url: str) -> socket.socket:
        """Connect to `address` instead of the URL's host, and verify the certificate for HTTPS."""
        parts = urlsplit(url)
        is_secure = parts.scheme in {"https", "wss"}
        target = (address, parts.port or (443 if is_secure else 80))
        family = socket.AF_INET6 if ":" in address else socket.AF_INET
        with ThreadPoolExecutor(1, "", enter_network_namespace, (self._namespace,)) as thread:
            sock = thread.submit(socket.socket, family).result()
        if is_secure:  # Wrapping a connection that has already been reset leaks its socket.
            sock = self._context.wrap_socket(sock, server_hostname=parts.hostname)
        try:
            sock.settimeout(_TIMEOUT_SECONDS)
            sock.connect(target)
        except OSError:
            sock.close()
            raise
        return sock

    def request(
        self,
        address: str,
        url: str,
        body: bytes | None = None,
        headers: Mapping[str, str] | None = None,
    ) -> Response:
        """Send a GET, or a POST if there is a body, on a new connection. Follow no redirect."""
        parts = urlsplit(url)
        path = url.partition(parts.netloc)[2] or "/"
        with contextlib.closing(http.client.HTTPConnection(parts.netloc)) as connection:
            connection.sock = sock = self.connect(address, url)
            der = sock.getpeercert(binary_form=True) if isinstance(sock, ssl.SSLSocket) else None
            connection.request("GET" if body is None else "POST", path, body, headers or {})
            response = connection.getresponse()
            text = response.read().decode(errors="replace")
        certificate = x509.load_der_x509_certificate(der) if der else None
        return Response(response.status, response.headers, text, certificate)

    def wait(self, address: str, url: str, status: int = 200, seconds: float = 60) -> Response:
        """Repeat a GET until the response has this status, and return that response."""
        outcome: Response | Exception | None = None

        def has_status() -> bool:
            nonlocal outcome
            try:
                outcome = self.request(address, url)
            except (OSError, http.client.HTTPException) as error:
                outcome = error
                return False
            return outcome.status == status

        try:
            wait(has_status, f"status {status} for {url} at {address}", seconds)
        except AssertionError as error:
            raise AssertionError(f"{error}: {outcome!r}") from error
        assert isinstance(outcome, Response)
        return outcome


class Pebble:
    """An ACME server that validates HTTP-01 challenges on port 80. Names start unresolved."""

    def __init__(self, host: Host, directory: Path) -> None:
        self.host = host
        self.directory_url = f"https://{host.address}:{_ACME_PORT}/dir"
        self.ca_file = directory / "server.crt"
        """The certificate of the ACME server itself, for `--acme-ca`."""
        self.root = ""
        """The root of the issued certificates, in PEM format."""
        self._directory = directory

    @property
    def options(self) -> tuple[str, ...]:
        """The options of `swarmctl proxy enable` that select this CA."""
        urls = (f"--acme-directory={self.directory_url}", f"--acme-ca={self.ca_file}")
        return ("--accept-terms", *urls)

    @property
    def log(self) -> str:
        return (self._directory / "log").read_text()

    @property
    def orders(self) -> int:
        """The number of orders, including those that failed."""
        return self.log.count("Added order ")

    @property
    def issued(self) -> int:
        """The number of issued certificates."""
        return self.log.count("Issued certificate serial ")

    def set_addresses(self, name: str, *addresses: str) -> None:
        """Replace a name's A records. Pebble validates through the first address."""
        self._configure_dns("clear-a", host=name)
        if addresses:
            self._configure_dns("add-a", host=name, addresses=addresses)

    def set_default_address(self, address: str) -> None:
        """Resolve all names without A records to this address."""
        self._configure_dns("set-default-ipv4", ip=address)

    def _configure_dns(self, action: str, **fields: object) -> None:
        url = f"http://localhost:{_DNS_MANAGEMENT_PORT}/{action}"
        response = self._client.request("127.0.0.1", url, json.dumps(fields).encode())
        assert response.status == 200, response.text

    @contextlib.contextmanager
    def running(self, lifetime: int) -> Iterator[None]:
        """Run the servers. Each run has a new root, and no accounts or DNS records."""
        configure(self._directory, self.host.address, lifetime)
        disabled = ("defaultIPv4", "defaultIPv6", "http01", "https01", "tlsalpn01")
        dns = f"-dns01=:{_DNS_PORT},{self.host.address}:53"
        self._client = Client(self.host, self.ca_file.read_text())
        with (
            self._process("pebble-challtestsrv", dns, *(f"-{name}=" for name in disabled)),
            self._process("pebble", "-config=pebble.json", f"-dnsserver=127.0.0.1:{_DNS_PORT}"),
        ):
            address = self.host.address
            self._client.wait(address, f"http://localhost:{_DNS_MANAGEMENT_PORT}/", 404)
            self._client.wait(address, self.directory_url)
            url = f"https://{address}:{_MANAGEMENT_PORT}/roots/0"
            self.root = self._client.wait(address, url).text
            yield

    @contextlib.contextmanager
    def _process(self, *command: str) -> Iterator[None]:
        argv = self.host.enter("env", *ENVIRONMENT, *command)
        with (
            (self._directory / "log").open("a") as log,
            subprocess.Popen(argv, cwd=self._directory, stdout=log, stderr=log) as process,
        ):
            try:
                yield
            finally:
                process.kill()


class ResolvingNode(NetNode):
    """A node that uses the CA's name server. Other nodes cannot resolve their domains."""

    def __init__(self, host: Host, ca: Pebble, *options: str) -> None:
        super().__init__(host, *options)
        (self.root / "resolv.conf").write_text(f"nameserver {ca.host.address}\n")

    def argv(self, command: str = "run", *options: str) -> list[str]:
        script = f'mount --bind {self.root}/resolv.conf /etc/resolv.conf; exec "$@"'
        return ["unshare", "--mount", "sh", "-ec", script, "-", *super().argv(command, *options)]


@contextlib.contextmanager
def pebble(host: Host, lifetime: int = _LIFETIME) -> Iterator[Pebble]:
    """Run a CA whose certificates are valid for `lifetime` seconds, or skip the test."""
    programs = ("pebble", "pebble-challtestsrv", "openssl", "nginx")
    if missing := [program for program in programs if shutil.which(program) is None]:
        pytest.skip(f"not installed: {', '.join(missing)}")
    with tempfile.TemporaryDirectory() as directory:
        ca = Pebble(host, Path(directory))
        with ca.running(lifetime):
            yield ca


def configure(directory: Path, address: str, lifetime: int = _LIFETIME) -> None:
    """Write pebble.json and server.crt for a Pebble that runs in this directory."""
    if not (directory / "server.key").exists():
        create_certificate(address, directory / "server.crt", directory / "server.key")
    settings = {
        "listenAddress": f":{_ACME_PORT}",
        "managementListenAddress": f":{_MANAGEMENT_PORT}",
        "certificate": "server.crt",
        "privateKey": "server.key",
        "httpPort": 80,
        "tlsPort": 443,
        "certificateValidityPeriod": lifetime,
    }
    (directory / "pebble.json").write_text(json.dumps({"pebble": settings}))


def create_certificate(address: str, certificate: Path, key: Path) -> None:
    """Write a self-signed certificate for an IP address."""
    command = ["openssl", "req", "-x509", "-nodes", "-subj", "/CN=pebble", "-days", "2"]
    command += ["-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256"]
    command += ["-addext", f"subjectAltName=IP:{address}"]
    subprocess.run([*command, "-out", certificate, "-keyout", key], check=True, capture_output=True)

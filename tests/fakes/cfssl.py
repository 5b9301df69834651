"""A fake CFSSL signing server over mutual TLS, with configurable failures."""

import contextlib
import http.server
import json
import ssl
import threading
from collections.abc import Iterator
from datetime import UTC, datetime, timedelta
from pathlib import Path

from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.x509.oid import NameOID

from swarmd.security.certificates import new_request
from swarmd.security.external_ca import CROSS_SIGN_PROFILE
from swarmd.security.identity import Identity
from swarmd.security.root_ca import RootCA


class FakeCfssl:
    """A signer that uses `root`.

    `mode` selects the response: "sign" (success), "refuse" (a policy error), "trouble" (a CFSSL
    server error), "error" (a plain HTTP 500), "garbage" (invalid JSON), "another" (the wrong
    subject) or "no ca" (an intermediate without the CA flag).
    """

    def __init__(self, root: RootCA, now: float) -> None:
        self.root, self.now, self.mode = root, now, "sign"
        self.url = ""
        self.requests: list[dict] = []

    def respond(self, request: dict) -> tuple[int, bytes]:
        self.requests.append(request)
        if self.mode == "error":
            return 500, b"no"
        if self.mode == "garbage":
            return 200, b"<html>"
        if self.mode == "refuse":
            return 400, error_body("policy")
        if self.mode == "trouble":
            return 500, error_body("the database is unavailable")
        if request.get("profile") == CROSS_SIGN_PROFILE:
            return 200, success_body(self.sign_intermediate(request))
        names = request["subject"]["names"][0]
        node_id = "other-node" if self.mode == "another" else request["subject"]["CN"]
        node = Identity(node_id, names["OU"], names["O"])
        request_pem = request["certificate_request"].encode()
        return 200, success_body(self.root.signer().sign(request_pem, node, 7200.0, self.now))

    def sign_intermediate(self, request: dict) -> bytes:
        """Sign an intermediate CA certificate, or an invalid one if `mode` requires it."""
        csr = x509.load_pem_x509_csr(request["certificate_request"].encode())
        signer = self.root.signer()
        (extension,) = request["extensions"]
        assert "2.5.29.19" == extension["id"]
        start = datetime.fromtimestamp(self.now, UTC)
        name = csr.subject
        if self.mode == "another":
            name = x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, "other-node")])
        builder = x509.CertificateBuilder(signer.certificate.subject, name, csr.public_key())
        builder = builder.serial_number(7).not_valid_before(start - timedelta(hours=1))
        builder = builder.not_valid_after(start + timedelta(days=365))
        basic = x509.BasicConstraints(ca=self.mode != "no ca", path_length=None)
        signed = builder.add_extension(basic, True).sign(signer.key, hashes.SHA256())
        return signed.public_bytes(serialization.Encoding.PEM)


def error_body(message: str) -> bytes:
    """Return an error response in the format of CFSSL's HandleError."""
    errors = [{"code": 9, "message": message}]
    return json.dumps({"success": False, "result": None, "errors": errors}).encode()


def success_body(pem: bytes) -> bytes:
    return json.dumps({"success": True, "result": {"certificate": pem.decode()}}).encode()


def write_server_files(root: RootCA, directory: Path, now: float) -> tuple[Path, Path]:
    """Write a certificate and key for localhost, signed by `root`, and return their paths."""
    request, key = new_request()
    node = Identity("localhost", "swarm-manager", "ca")
    certificate, key_path = directory / "ca-server.crt", directory / "ca-server.key"
    certificate.write_bytes(root.signer().sign(request, node, 7200.0, now))
    key_path.write_bytes(key)
    return certificate, key_path


@contextlib.contextmanager
def serving(fake: FakeCfssl, directory: Path) -> Iterator[FakeCfssl]:
    """Serve requests at `fake.url` for the duration of the block."""

    class Handler(http.server.BaseHTTPRequestHandler):
        def do_POST(self) -> None:
            body = self.rfile.read(int(self.headers["Content-Length"]))
            status, content = fake.respond(json.loads(body))
            self.send_response(status)
            self.send_header("Content-Length", str(len(content)))
            self.end_headers()
            self.wfile.write(content)

        def log_message(self, *_: object) -> None:
            pass

    server = http.server.ThreadingHTTPServer(("127.0.0.1", 0), Handler)
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(*write_server_files(fake.root, directory, fake.now))
    context.verify_mode = ssl.CERT_REQUIRED
    context.load_verify_locations(cadata=fake.root.certificate_pem.decode())
    server.socket = context.wrap_socket(server.socket, server_side=True)
    fake.url = f"https://localhost:{server.server_address[1]}/api/v1/cfssl/sign"
    thread = threading.Thread(target=server.serve_forever, daemon=True)
    thread.start()
    try:
        yield fake
    finally:
        server.shutdown()
        server.server_close()
        thread.join()

"""The errors of Let's Encrypt that Pebble does not return."""

import http.server
import json
import ssl
import threading
import time
from pathlib import Path

import pytest

from swarmd.api.protos.proxy_pb2 import ProxySettings
from swarmd.security.certificates import key_pem
from workers.manager.features.proxy import acme_client, certificates


@pytest.mark.parametrize(
    ("code", "detail", "headers", "advice", "seconds"),
    [
        ("rateLimited", "", {"Retry-After": "86400"}, "rate limit", 86400),
        ("rateLimited", "", {}, "rate limit", 3600),
        ("rateLimited", "visit: https://ca.test/sfe/v1/unpause?jwt=x", {}, "open its link", 0),
        ("rejectedIdentifier", "", {}, "set domain_ca to local", 0),
        ("dns", "SERVFAIL looking up CAA for shop.test", {}, "fail on CAA queries", 0),
        ("dns", "SERVFAIL looking up A for shop.test", {}, "check the NS records", 0),
        ("unauthorized", "detail", {}, "the CA refused the order (detail)", 0),
    ],
)
def test_refusal(tmp_path: Path, *, code, detail, headers, advice, seconds):
    class Handler(http.server.BaseHTTPRequestHandler):
        def do_GET(self) -> None:
            self.send_response(429)
            for name, value in headers.items():
                self.send_header(name, value)
            self.end_headers()
            problem = {"type": f"urn:ietf:params:acme:error:{code}", "detail": detail}
            self.wfile.write(json.dumps(problem).encode())

    authority = certificates.create_local_ca("cluster", time.time())
    (path := tmp_path / "pem").write_bytes(
        certificates.issue_locally(authority, "localhost", time.time())
    )
    context = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH)
    context.load_cert_chain(path)
    with http.server.HTTPServer(("127.0.0.1", 0), Handler) as server:
        server.socket = context.wrap_socket(server.socket, server_side=True)
        threading.Thread(target=server.handle_request, daemon=True).start()
        settings = ProxySettings(
            acme_directory=f"https://localhost:{server.server_port}/", acme_ca=authority.decode()
        )

        with pytest.raises(acme_client.OrderError) as error:
            acme_client.obtain(settings, key_pem(certificates.new_key()), "shop.example.com")

    assert advice in str(error.value)
    assert error.value.wait_seconds == pytest.approx(seconds, abs=60)

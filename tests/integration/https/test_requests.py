"""What the proxy does with requests, and how it contains invalid settings."""

import json
import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.integration.https.sites import (
    Cluster,
    include,
    nginx_master,
    self_signed,
    send,
    single_node,
)
from tests.support.manual.advice import follow
from tests.support.network.networks import lan
from tests.support.nodes.cluster import wait
from tests.support.servers.acme import Client

URL = "https://shop.internal"
NAMES = "shop.internal,other.internal,www.shop.internal=shop.internal,*.wild.internal"


@pytest.fixture(scope="module")
def cluster() -> Iterator[Cluster]:
    with lan() as net, single_node(net) as cluster:
        warning = cluster.create("shop", NAMES)
        assert nginx_master(cluster.manager) is None
        follow(cluster.manager, warning, "swarmctl proxy enable")
        for name in ("shop", "other", "a.wild"):
            cluster.get(f"https://{name}.internal")
        yield cluster


@pytest.mark.parametrize(
    ("url", "location"),
    [
        ("http://shop.internal/a?b=%0d%0a", "https://shop.internal/a?b=%0d%0a"),
        ("http://www.shop.internal/a?b", "https://shop.internal/a?b"),
        ("https://www.shop.internal/a?b", "https://shop.internal/a?b"),
        ("http://a.wild.internal/", "https://a.wild.internal/"),
        ("http://shop.internal/.well-known/acme-challenge/<b>", None),
    ],
)
def test_redirects(cluster: Cluster, url: str, location: str | None):
    response = cluster.get(url, 308)
    assert response.headers["Location"] == (location or url.replace("http", "https"))


def test_unknown_name_gets_no_site_or_certificate(cluster: Cluster):
    assert send(cluster, "http://unknown.internal").status == 404
    with pytest.raises(OSError, match="UNRECOGNIZED_NAME"):
        send(cluster, "https://unknown.internal")


def test_http2(cluster: Cluster, tmp_path: Path):
    (root := tmp_path / "root.crt").write_text(cluster.ctl("proxy", "ca"))
    resolve = f"shop.internal:443:{cluster.manager.host.address}"
    curl = ("curl", "-q", "--noproxy", "*", "-si", "--cacert", str(root), "--resolve", resolve, URL)
    output = subprocess.run(cluster.outside.enter(*curl), capture_output=True, check=True).stdout
    assert output.startswith(b"HTTP/2 200")


def test_local_ca_is_not_the_clusters(cluster: Cluster):
    client = Client(cluster.outside, cluster.manager.cluster.root_ca.ca_cert.decode())
    with pytest.raises(OSError, match="CERTIFICATE_VERIFY_FAILED"):
        client.request(cluster.manager.host.address, URL)
    assert "PRIVATE" not in cluster.ctl("proxy", "ca")


def test_forwarded_headers_are_used_only_from_trusted_proxies(cluster: Cluster):
    forged = {"X_Forwarded_For": "192.0.2.1, 192.0.2.7", "X_Forwarded_Proto": "https"}
    received = json.loads(send(cluster, URL, Forwarded="for=x", **forged).text)
    assert received["X-Forwarded-For"] == received["X-Real-IP"] == cluster.outside.address
    assert received["Host"] == received["X-Forwarded-Host"] == "shop.internal"
    assert received["X-Forwarded-Proto"] == "https"
    assert "Forwarded" not in received
    assert "Upgrade" not in json.loads(send(cluster, URL, Upgrade="h2c").text)
    assert send(cluster, "http://shop.internal", **forged).status == 308

    cluster.ctl("proxy", "enable", f"--trusted-proxy={cluster.outside.address}/24")
    wait(lambda: send(cluster, "http://shop.internal", **forged).status == 200, "no redirect")
    wait(lambda: "192.0.2.7" in send(cluster, URL, **forged).text, "the client's address")
    assert "192.0.2.1" not in send(cluster, URL, **forged).text
    assert send(cluster, "http://shop.internal").status == 308
    assert send(cluster, URL, X_Forwarded_Proto="http").status == 308
    cluster.ctl("proxy", "enable", "--trusted-proxy=")


def test_upload(cluster: Cluster):
    assert json.loads(send(cluster, URL, bytes(120 << 20)).text)["size"] == 120 << 20


def test_event_stream_is_not_buffered_and_survives_a_reload(cluster: Cluster):
    with cluster.client().connect(cluster.manager.host.address, URL) as connection:
        connection.sendall(b"GET /events HTTP/1.0\r\nHost: shop.internal\r\n\r\n")
        with connection.makefile() as lines:
            assert "data: first\n" in lines
            cluster.ctl("service", "update", f"--domains={NAMES},new.internal", "shop")
            cluster.get("https://new.internal/next")
            assert "data: second\n" in lines


@pytest.mark.parametrize(
    ("text", "reason"),
    [
        ("\nno_such_directive on;", '"no_such_directive" in line 2 of the include'),
        ("} server { listen 80 default_server;", 'unexpected "}"'),
        ("add_header X $undefined;", 'unknown "undefined" variable'),
        ("listen 0.0.0.0:4242;", "bind() to 0.0.0.0:4242 failed"),
    ],
)
def test_invalid_include_is_refused(cluster: Cluster, tmp_path: Path, text: str, reason: str):
    path, valid = tmp_path / "site.conf", "location /private { deny all; }\n"
    assert include(cluster, path, "\ufeff" + valid).returncode == 0

    result = include(cluster, path, text)

    assert result.returncode == 1
    assert reason in " ".join(result.stderr.split())
    assert cluster.ctl("proxy", "include", "--domain=other.internal") == valid
    cluster.get("https://other.internal/private", 403)
    assert send(cluster, f"{URL}/private").status == 200


def test_zone_of_the_http_block_stays_while_a_site_uses_it(cluster: Cluster, tmp_path: Path):
    path = tmp_path / "site.conf"
    zone = "limit_req_zone $binary_remote_addr zone=slow:1m rate=1r/m;"
    location = "location /login { limit_req zone=slow; proxy_pass http://$swarmd_service; }"
    assert include(cluster, path, zone, domain="").returncode == 0
    assert include(cluster, path, location).returncode == 0
    cluster.get("https://other.internal/login", 503)

    assert include(cluster, path, "", domain="").returncode == 1

    assert send(cluster, "https://other.internal/").status == 200
    assert include(cluster, path, "").returncode == 0
    assert include(cluster, path, "", domain="").returncode == 0


def test_new_site_is_not_served_without_its_include(cluster: Cluster, tmp_path: Path):
    result = include(cluster, tmp_path / "site.conf", "deny al;", "late.internal")
    assert "not checked" in result.stderr
    cluster.create("late", "late.internal,fine.internal")

    cluster.wait_error("late.internal", "node1: nginx refused the configuration")

    cluster.get("https://fine.internal")
    cluster.get("https://late.internal", 503)
    include(cluster, tmp_path / "site.conf", "deny all;", "late.internal")
    cluster.get("https://late.internal", 403)


def test_own_certificate_is_replaced_only_by_a_valid_one(cluster: Cluster, tmp_path: Path):
    address, url = cluster.manager.host.address, "https://own.example.com"

    def trusting(path: Path) -> Client:
        return Client(cluster.outside, "-----BEGIN C" + path.read_text().partition("BEGIN C")[2])

    first = self_signed(tmp_path, "*.example.com")
    cluster.ctl("secret", "create", "tls", str(first))
    cluster.create("own", "own.example.com", "--domain-certificate=tls")
    pid = json.loads(trusting(first).wait(address, url).text)["pid"]
    (garbage := tmp_path / "garbage").write_text("ssl on;")
    for path, error in (
        (garbage, "secret tls.2 has no PEM certificate"),
        (self_signed(tmp_path, "example.org"), "is not valid for own.example.com"),
        (self_signed(tmp_path, "own.example.com", key="rsa:512"), "key too small"),
    ):
        cluster.ctl("secret", "update", "tls", str(path))
        cluster.wait_error("own.example.com", error)
        assert trusting(first).request(address, url).status == 200

    second = self_signed(tmp_path, "own.example.com")
    cluster.ctl("secret", "update", "tls", str(second))

    assert json.loads(trusting(second).wait(address, url).text)["pid"] == pid
    wait(lambda: not cluster.domains()["own.example.com"]["Error"], "no error")
    assert cluster.domains()["own.example.com"]["Issuer"] == "secret:tls"


@pytest.mark.parametrize(
    ("option", "message"),
    [
        ("--trusted-proxy=10.0.0.0/8;", "invalid --trusted-proxy"),
        ("--trusted-proxy=fe80::1%a;b", "invalid --trusted-proxy"),
        ("--constraint=edge", "invalid --constraint"),
        ("--acme-directory=http://ca.test/dir", "invalid --acme-directory"),
        ("--acme-ca=/etc/passwd", "invalid --acme-ca"),
    ],
)
def test_invalid_setting_is_refused(cluster: Cluster, option: str, message: str):
    assert message in cluster.fails("proxy", "enable", option)


def test_mesh_cannot_publish_the_proxys_ports(cluster: Cluster):
    command = ("service", "create", "--name=edge", "--publish=443:8443", "host", "sleep", "inf")
    assert "in use by the HTTPS proxy" in cluster.fails(*command)


def test_port_of_the_proxy_is_free_once_it_is_disabled(net):
    with single_node(net) as cluster:
        cluster.ctl("proxy", "enable")
        create = (
            "service",
            "create",
            "--detach",
            "--name=own",
            "-p443:443",
            "host",
            "sleep",
            "99",
        )
        follow(cluster.manager, cluster.fails(*create), "swarmctl proxy disable")
        cluster.ctl(*create)

"""External CA support, tested with a fake that injects errors and with the real CFSSL server."""

import contextlib
import json
import shutil
import subprocess
import time
from collections.abc import Iterator
from pathlib import Path

import pytest

from swarmd import api
from swarmd.security.certificates import (
    BadCertificateError,
    NodeCertificates,
    check_chain,
    new_request,
    parse_chain,
)
from swarmd.security.external_ca import ExternalCA, ExternalCAError
from swarmd.security.identity import WORKER, Identity
from swarmd.security.root_ca import RootCA
from swarmd.state.state_dir import StateDir
from tests.fakes.cfssl import FakeCfssl, serving, write_server_files
from tests.support.consistency.quorum import manager_token
from tests.support.host.ports import free_port
from tests.support.nodes.cluster import RealNode, wait
from tests.unit.security.builders import make_certificates

NODE = Identity("n1", WORKER, "c1")


@pytest.fixture
def root() -> RootCA:
    return RootCA.create(time.time())


@pytest.fixture
def fake(root: RootCA, tmp_path: Path) -> Iterator[FakeCfssl]:
    with serving(FakeCfssl(root, time.time()), tmp_path) as fake:
        yield fake


def make_client(root: RootCA, *urls: str, trusted_root: RootCA | None = None) -> ExternalCA:
    return ExternalCA(
        urls, (trusted_root or root).certificate_pem, make_certificates(root, time.time())
    )


def test_request_contains_node_subject_and_hosts(fake, root):
    chain = make_client(root, fake.url).sign(new_request()[0], NODE)
    assert "CN=n1" in parse_chain(chain)[0].subject.rfc4514_string()
    (request,) = fake.requests
    assert ["swarm-worker", "n1"] == request["hosts"]
    assert {"CN": "n1", "names": [{"OU": "swarm-worker", "O": "c1"}]} == request["subject"]


def test_unreachable_url_falls_back_to_next(fake, root):
    dead = f"https://localhost:{free_port()}/sign"
    assert make_client(root, dead, fake.url).sign(new_request()[0], NODE)


@pytest.mark.parametrize("mode", ["garbage", "error", "trouble"])
def test_invalid_response_is_retryable(fake, root, mode):
    fake.mode = mode
    with pytest.raises(ExternalCAError, match="no external CA is available: https://localhost"):
        make_client(root, fake.url).sign(new_request()[0], NODE)


def test_rejection_is_permanent_and_includes_reason(fake, root):
    fake.mode = "refuse"
    with pytest.raises(BadCertificateError, match=r"refused: https://\S+: policy$"):
        make_client(root, fake.url).sign(new_request()[0], NODE)


def test_rejection_falls_back_to_next_url(fake, root, tmp_path):
    (tmp_path / "strict").mkdir()
    with serving(FakeCfssl(root, time.time()), tmp_path / "strict") as strict:
        strict.mode = "refuse"
        assert make_client(root, strict.url, fake.url).sign(new_request()[0], NODE)
        fake.mode = "error"
        with pytest.raises(ExternalCAError, match=r"status 500; .*policy"):  # retryable
            make_client(root, strict.url, fake.url).sign(new_request()[0], NODE)


def test_server_with_unknown_root_is_not_trusted(fake, root):
    other = make_client(root, fake.url, trusted_root=RootCA.create(time.time()))
    assert not other.is_reachable(fake.url)
    with pytest.raises(ExternalCAError):
        other.sign(new_request()[0], NODE)


@pytest.mark.parametrize("url", ["http://localhost:1/", "ftp://x", "https://", "nonsense"])
def test_invalid_or_non_https_url_is_unreachable(root, url):
    assert not make_client(root, url).is_reachable(url)


def test_external_ca_cross_signs_new_root(fake, root):
    new_root = RootCA.create(time.time())
    intermediate = make_client(root, fake.url).cross_sign(new_root)
    chain = make_certificates(new_root, time.time()).certificate_pem + intermediate
    check_chain(parse_chain(chain), parse_chain(root.certificate_pem))


@pytest.mark.parametrize(
    ("mode", "message"),
    [
        ("no ca", 'its "CA" profile needs'),
        ("another", "does not match the new root"),
        ("refuse", "refused"),
    ],
)
def test_invalid_cross_signed_certificate_is_rejected(fake, root, mode, message):
    fake.mode = mode
    with pytest.raises(BadCertificateError, match=message):
        make_client(root, fake.url).cross_sign(RootCA.create(time.time()))


def node_with_root(root: RootCA, directory: Path, *options: str) -> RealNode:
    (directory / "ca.crt").write_bytes(root.certificate_pem)
    (directory / "ca.key").write_bytes(root.key_pem)
    return RealNode(
        f"--root-ca-cert={directory}/ca.crt", f"--root-ca-key={directory}/ca.key", *options
    )


def make_worker(node: RealNode) -> RealNode:
    (cluster,) = node.call("ListClusters", api.ListClustersRequest()).clusters
    token = cluster.root_ca.join_tokens.worker
    return RealNode(f"--join-addr={node.remote}", f"--join-token={token}")


def test_nodes_join_with_externally_signed_certificates(fake, root, tmp_path):
    with node_with_root(root, tmp_path) as node:
        node.run()
        result = node.ctl("cluster", "update", f"--external-ca=protocol=cfssl,url={fake.url}")
        assert 0 == result.returncode, result.stderr
        with make_worker(node) as worker:
            worker.run()
            assert 1 == len(fake.requests)
            assert WORKER == NodeCertificates.load(StateDir(worker.state_dir)).identity.role


def test_unreachable_external_ca_is_rejected(root, tmp_path):
    with node_with_root(root, tmp_path) as node:
        node.run()
        url = f"https://localhost:{free_port()}/sign"
        result = node.ctl("cluster", "update", f"--external-ca=protocol=cfssl,url={url}")
        assert 1 == result.returncode
        assert "at least one valid, reachable external CA" in result.stderr


def test_join_waits_for_failing_external_ca_and_reports_it(fake, root, tmp_path):
    with node_with_root(root, tmp_path) as node:
        node.run()
        url = f"--external-ca=protocol=cfssl,url={fake.url}"
        assert 0 == node.ctl("cluster", "update", url).returncode
        fake.mode = "error"
        with make_worker(node) as worker:
            worker.spawn()

            def issuance_errors() -> list[str]:
                nodes = node.call("ListNodes", api.ListNodesRequest()).nodes
                return [
                    member.certificate.status.err
                    for member in nodes
                    if member.certificate.status.err
                ]

            wait(issuance_errors, "the node's status")
            assert "no external CA is available" in issuance_errors()[0]
            assert "no external CA is available" in node.log
            fake.mode = "sign"
            wait(worker.is_ready, "ready")
            assert [] == issuance_errors()


@contextlib.contextmanager
def cfssl_server(
    root: RootCA, directory: Path, extra_roots: bytes = b"", **policy: object
) -> Iterator[str]:
    """Run `cfssl serve` and yield its URL. `policy` extends the default signing profile.

    The server accepts client certificates issued by `root` or by `extra_roots`.
    """
    files = {"ca.pem": root.certificate_pem, "ca-key.pem": root.key_pem}
    for name, content in {**files, "clients.pem": root.certificate_pem + extra_roots}.items():
        (directory / name).write_bytes(content)
    usages = ["signing", "key encipherment", "server auth", "client auth"]
    leaf = {"expiry": "24h", "backdate": "1h", "usages": usages, **policy}
    intermediate = {"expiry": "9000h", "usages": ["cert sign"], "ca_constraint": {"is_ca": True}}
    config = {"signing": {"default": leaf, "profiles": {"CA": intermediate}}}
    (directory / "config.json").write_text(json.dumps(config))
    certificate, key = write_server_files(root, directory, time.time())
    port = free_port()
    argv = ["cfssl", "serve", "-address=127.0.0.1", f"-port={port}", f"-ca={directory}/ca.pem"]
    argv += [f"-ca-key={directory}/ca-key.pem", f"-config={directory}/config.json"]
    argv += [
        f"-tls-cert={certificate}",
        f"-tls-key={key}",
        f"-mutual-tls-ca={directory}/clients.pem",
    ]
    log = (directory / "cfssl.log").open("wb")
    with log, subprocess.Popen(argv, stdout=log, stderr=log, cwd=directory) as process:
        try:
            url = f"https://localhost:{port}/api/v1/cfssl/sign"
            wait(lambda: make_client(root, url).is_reachable(url), "cfssl")
            yield url
        finally:
            process.kill()


@pytest.mark.interop
@pytest.mark.skipif(shutil.which("cfssl") is None, reason="not installed: golang-cfssl")
def test_cfssl_signs_node_certificates(root, tmp_path):
    with cfssl_server(root, tmp_path) as url, node_with_root(root, tmp_path) as node:
        node.run()
        result = node.ctl("cluster", "update", f"--external-ca=protocol=cfssl,url={url}")
        assert 0 == result.returncode, result.stderr
        with make_worker(node) as worker:
            worker.run()
            certificates = NodeCertificates.load(StateDir(worker.state_dir))
            assert WORKER == certificates.identity.role
            assert 24 * 3600 == (certificates.not_after - certificates.not_before).total_seconds()


@pytest.mark.interop
@pytest.mark.skipif(shutil.which("cfssl") is None, reason="not installed: golang-cfssl")
def test_cfssl_rejection_is_reported_and_does_not_block_other_joins(root, tmp_path):
    workers = "^(swarm-worker|[a-z0-9]{25})$"
    with (
        cfssl_server(root, tmp_path, name_whitelist=workers) as url,
        node_with_root(root, tmp_path) as node,
    ):
        node.run()
        result = node.ctl("cluster", "update", f"--external-ca=protocol=cfssl,url={url}")
        assert 0 == result.returncode, result.stderr
        with make_worker(node) as worker, RealNode(f"--join-addr={node.remote}") as manager:
            manager.environment["SWARMD_JOIN_TOKEN"] = manager_token(node)
            status, message = manager.run_until_exit()
            assert (78, True) == (status, "the external CA refused: https://" in message), message
            assert "policy" in message.lower()
            worker.run()


@pytest.mark.interop
@pytest.mark.skipif(shutil.which("cfssl") is None, reason="not installed: golang-cfssl")
def test_cfssl_cross_signs_when_cluster_has_no_root_key(root, tmp_path):
    with cfssl_server(root, tmp_path) as url, node_with_root(root, tmp_path) as node:
        node.run()
        result = node.ctl("cluster", "update", f"--external-ca=protocol=cfssl,url={url}")
        assert 0 == result.returncode, result.stderr
        result = node.ctl("ca", "rotate", f"--ca-cert={tmp_path}/ca.crt")  # discards the key
        assert 0 == result.returncode, result.stderr
        with make_worker(node) as worker:
            worker.run()
            result = node.ctl("ca", "rotate")
            assert 0 == result.returncode, result.stderr
            (cluster,) = node.call("ListClusters", api.ListClustersRequest()).clusters
            assert root.certificate_pem != cluster.root_ca.ca_cert
            assert "of 2 nodes have a new certificate" in result.stderr


@pytest.mark.interop
@pytest.mark.skipif(shutil.which("cfssl") is None, reason="not installed: golang-cfssl")
def test_rotation_to_root_held_only_by_cfssl(root, tmp_path):
    with RealNode() as node:
        node.run()
        old_root = node.ctl("ca", "show").stdout.encode()
        with cfssl_server(root, tmp_path, extra_roots=old_root) as url:
            external = f"--external-ca=protocol=cfssl,url={url}"
            result = node.ctl("ca", "rotate", f"--ca-cert={tmp_path}/ca.pem", external)
            assert 0 == result.returncode, result.stderr
            assert root.certificate_pem == node.ctl("ca", "show").stdout.encode()
            with make_worker(node) as worker:
                worker.run()

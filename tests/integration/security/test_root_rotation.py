"""Root CA rotation on real nodes."""

import os
import signal
import time

import pytest

from swarmd import api
from swarmd.security.certificates import NodeCertificates
from swarmd.security.root_ca import RootCA, digest
from swarmd.state.state_dir import StateDir
from tests.support.nodes.cluster import RealNode, wait

ROTATION_SECONDS = 90.0


@pytest.fixture
def node():
    with RealNode() as node:
        node.run()
        yield node


def get_cluster(node: RealNode) -> api.Cluster:
    (cluster,) = node.call("ListClusters", api.ListClustersRequest()).clusters
    return cluster


def load_certificates(node: RealNode) -> NodeCertificates:
    return NodeCertificates.load(StateDir(node.state_dir))


def is_rotation_complete(node: RealNode) -> bool:
    return not get_cluster(node).root_ca.HasField("root_rotation")


def test_rotation_updates_all_nodes_without_restarting_tasks(node):
    service = node.create_service("sleep", "1000")
    pids = node.wait_running(service, 1)
    before, old_certificates = get_cluster(node), load_certificates(node)
    tokens = before.root_ca.join_tokens
    with RealNode(f"--join-addr={node.remote}", f"--join-token={tokens.worker}") as worker:
        worker.run()
        children = {process["name"]: process["pid"] for process in node.report["processes"]}
        result = node.ctl("ca", "rotate")
        assert 0 == result.returncode, result.stderr
        after = get_cluster(node)
        assert before.root_ca.ca_cert != after.root_ca.ca_cert
        assert digest(after.root_ca.ca_cert) in result.stdout
        assert "of 2 nodes have a new certificate" in result.stderr
        for member in (node, worker):
            wait(
                lambda member=member: load_certificates(member).root_pem == after.root_ca.ca_cert,
                "the new root",
            )
        assert old_certificates.identity == load_certificates(node).identity
        assert old_certificates.certificate_pem != load_certificates(node).certificate_pem
        assert pids == node.running(service)
        assert children == {process["name"]: process["pid"] for process in node.report["processes"]}

    stale = RealNode(f"--join-addr={node.remote}", f"--join-token={tokens.worker}")
    with stale:
        status, line = stale.run_until_exit()
        assert 0 != status, line
    new_token = after.root_ca.join_tokens.worker
    with RealNode(f"--join-addr={node.remote}", f"--join-token={new_token}") as late:
        late.run()


def test_rotation_resumes_after_manager_crash(node):
    before = get_cluster(node)
    assert 0 == node.ctl("ca", "rotate", "--detach").returncode
    pid = node.worker_pid("manager")
    os.kill(pid, signal.SIGKILL)
    node.wait_ready(without=pid)
    wait(lambda: is_rotation_complete(node), "the rotation to finish", ROTATION_SECONDS)
    after = get_cluster(node)
    assert before.root_ca.ca_cert != after.root_ca.ca_cert
    wait(lambda: load_certificates(node).root_pem == after.root_ca.ca_cert, "the new root")
    pid = node.worker_pid("manager")
    os.kill(pid, signal.SIGKILL)
    node.wait_ready(without=pid)


def test_rotation_to_custom_root(node, tmp_path):
    root = RootCA.create(time.time())
    (tmp_path / "ca.crt").write_bytes(root.certificate_pem)
    (tmp_path / "ca.key").write_bytes(root.key_pem)
    args = ("ca", "rotate", f"--ca-cert={tmp_path}/ca.crt", f"--ca-key={tmp_path}/ca.key")
    result = node.ctl(*args)
    assert 0 == result.returncode, result.stderr
    assert root.certificate_pem == get_cluster(node).root_ca.ca_cert
    assert root.certificate_pem.decode() == node.ctl("ca", "show").stdout


def test_root_without_key_requires_external_ca(node, tmp_path):
    (tmp_path / "ca.crt").write_bytes(RootCA.create(time.time()).certificate_pem)
    result = node.ctl("ca", "rotate", f"--ca-cert={tmp_path}/ca.crt")
    assert 1 == result.returncode
    assert "at least one valid, reachable external CA" in result.stderr


def test_new_cluster_uses_custom_root(tmp_path):
    root = RootCA.create(time.time())
    (tmp_path / "ca.crt").write_bytes(root.certificate_pem)
    (tmp_path / "ca.key").write_bytes(root.key_pem)
    options = (f"--root-ca-cert={tmp_path}/ca.crt", f"--root-ca-key={tmp_path}/ca.key")
    with RealNode(*options) as node:
        node.run()
        assert root.certificate_pem == load_certificates(node).root_pem


def test_root_with_mismatched_key_is_rejected(tmp_path):
    (tmp_path / "ca.crt").write_bytes(RootCA.create(time.time()).certificate_pem)
    (tmp_path / "ca.key").write_bytes(RootCA.create(time.time()).key_pem)
    options = (f"--root-ca-cert={tmp_path}/ca.crt", f"--root-ca-key={tmp_path}/ca.key")
    with RealNode(*options) as node:
        status, line = node.run_until_exit()
        assert 78 == status
        assert "ca.crt" in line

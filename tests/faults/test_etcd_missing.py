"""Errors when etcd is missing, too old, or disabled by --store."""

import os
import shutil
import signal
from collections.abc import Iterator

import pytest

from swarmd import api
from swarmd.api.nodes import forms_quorum
from swarmd.system.distribution import install_hint
from tests.support.consistency.quorum import manager_token, node_id, skip_reason, suspend
from tests.support.nodes.cluster import RealNode, wait

pytestmark = [
    pytest.mark.faults,
    pytest.mark.skipif(bool(skip_reason()), reason=skip_reason() or ""),
    pytest.mark.timeout(300),
]
_CANNOT_BOOT = 78
_MISSING_ERROR = f"which is not on PATH. Fix: {install_hint('etcd')}"
_TOO_OLD_ERROR = "is etcd 3.3.25: 3.4 or newer is needed"


class NodeWithoutEtcd(RealNode):
    """A node whose PATH has no etcd until the test installs it."""

    def __init__(self, *options: str) -> None:
        super().__init__(*options)
        self._programs = self.root / "bin"
        self._programs.mkdir()
        for name in ("sh", "true"):
            self._install(name)
        self.environment["PATH"] = str(self._programs)

    def _install(self, name: str) -> None:
        (self._programs / name).unlink(missing_ok=True)
        (self._programs / name).symlink_to(shutil.which(name) or "")

    def install_etcd(self) -> None:
        self._install("etcd")

    def install_old_etcd(self) -> None:
        self.remove_etcd()
        etcd = self._programs / "etcd"
        etcd.write_text("#!/bin/sh\necho 'etcd Version: 3.3.25'\n")
        etcd.chmod(0o755)

    def remove_etcd(self) -> None:
        (self._programs / "etcd").unlink(missing_ok=True)

    def run_with(self, *options: str) -> None:
        self.options = options
        self.run()

    def startup_error(self, *options: str) -> str:
        """Start the node, expect it to fail, and return the error message."""
        self.options = options
        status, message = self.run_until_exit()
        assert _CANNOT_BOOT == status, message
        return message

    def stop(self) -> None:
        os.kill(self.pid, signal.SIGTERM)
        wait(lambda: not self.report and not self.is_locked(), "stopped")

    def services(self) -> set[str]:
        return {
            service.id for service in self.call("ListServices", api.ListServicesRequest()).services
        }

    def nodes(self) -> int:
        return len(self.call("ListNodes", api.ListNodesRequest()).nodes)


@pytest.fixture(scope="module")
def first() -> Iterator[NodeWithoutEtcd]:
    with NodeWithoutEtcd() as node:
        yield node


@pytest.fixture
def other() -> Iterator[NodeWithoutEtcd]:
    with NodeWithoutEtcd() as node:
        yield node


def configure_join(node: RealNode, first: RealNode, token: str) -> None:
    node.environment |= {"SWARMD_JOIN_ADDR": first.remote, "SWARMD_JOIN_TOKEN": token}


def test_manager_without_etcd_rejects_second_manager(
    first: NodeWithoutEtcd, other: NodeWithoutEtcd
):
    first.run_with()
    other.install_etcd()
    configure_join(other, first, manager_token(first))
    for install, reason in (
        (
            first.remove_etcd,
            f"on the manager's host, a cluster with several managers needs etcd, {_MISSING_ERROR}",
        ),
        (
            first.install_old_etcd,
            f"on the manager's host, {first.root / 'bin/etcd'} {_TOO_OLD_ERROR}",
        ),
    ):
        install()
        assert f"a manager cannot join: {reason}" in other.startup_error()
    first.stop()
    first.install_etcd()
    first.run_with("--store=sqlite")
    reason = "this cluster is limited to one manager (--store sqlite)"
    assert f"a manager cannot join: {reason}" in other.startup_error()
    assert 1 == first.nodes()
    assert not (first.state_dir / "etcd").exists()


def test_node_without_etcd_can_join_only_as_worker(first: NodeWithoutEtcd, other: NodeWithoutEtcd):
    if first.pid:
        first.stop()
    first.install_etcd()
    first.run_with()
    nodes = first.nodes()
    cluster = first.call("ListClusters", api.ListClustersRequest()).clusters[0]
    configure_join(other, first, manager_token(first))
    assert _MISSING_ERROR in other.startup_error()
    other.install_old_etcd()
    assert _TOO_OLD_ERROR in other.startup_error()
    other.install_etcd()
    assert "started with --store sqlite" in other.startup_error("--store=sqlite")
    assert nodes == first.nodes()

    other.remove_etcd()
    configure_join(other, first, cluster.root_ca.join_tokens.worker)
    other.run_with()
    name = node_id(other)
    refused = first.ctl("node", "promote", name)
    assert (1, True) == (
        refused.returncode,
        "its host has no etcd 3.4 or newer" in refused.stderr,
    )
    assert api.NodeRole.WORKER == get_node(first, name).role
    check_promotion_without_etcd(first, other)


def get_node(manager: RealNode, node: str) -> api.Node:
    return manager.call("GetNode", api.GetNodeRequest(node_id=node)).node


def promote(manager: RealNode, node: str) -> None:
    role = api.NodeRole.MANAGER
    manager.update_spec("node", node, lambda spec: setattr(spec, "desired_role", role))


def check_promotion_without_etcd(first: NodeWithoutEtcd, other: NodeWithoutEtcd) -> None:
    """Check that a node stays a worker if etcd disappears after the node has advertised it."""
    name = node_id(other)
    other.install_etcd()
    os.kill(other.worker_pid("agent"), signal.SIGKILL)  # the agent detects etcd at startup
    wait(lambda: forms_quorum(get_node(first, name)), "the node to advertise etcd")
    with suspend([other.worker_pid("agent")]):
        other.remove_etcd()
        promote(first, name)
    wait(lambda: "this node was promoted, but stays a worker" in other.log, "the warning")
    assert _MISSING_ERROR in other.log
    assert "worker" == other.report["role"]
    assert 0 == first.ctl("node", "demote", name).returncode


def test_store_option_migrates_to_etcd_but_not_back(first: NodeWithoutEtcd):
    if first.pid:
        first.stop()
    first.run_with("--store=sqlite")
    sqlite_service = first.create_service("true", replicas=0)
    first.stop()
    first.install_old_etcd()
    assert _TOO_OLD_ERROR in first.startup_error("--store=etcd")
    first.install_etcd()
    first.run_with("--store=etcd")
    assert (first.state_dir / "etcd/quorum.json").exists()
    assert sqlite_service in first.services()
    assert (first.state_dir / "store/swarm.moved").exists()
    assert not (first.state_dir / "store/swarm.db").exists()
    etcd_service = first.create_service("true", replicas=0)
    first.stop()
    assert "--store sqlite: this manager's store is in etcd" in first.startup_error(
        "--store=sqlite"
    )
    first.remove_etcd()
    assert _MISSING_ERROR in first.startup_error()
    first.install_etcd()
    first.run_with()
    assert {sqlite_service, etcd_service} <= first.services()


def test_tasks_start_without_etcd(other: NodeWithoutEtcd):
    other.install_etcd()
    other.run_with("--store=etcd")
    service = other.create_service(shutil.which("sleep"), "1000")
    other.wait_running(service, 1)
    wait((other.state_dir / "worker/alone").exists, "the node to know that it is alone")
    other.kill_all()
    other.remove_etcd()
    other.spawn()
    wait(lambda: _MISSING_ERROR in other.report.get("obstacle", ""), "the reason")
    wait(other.task_processes, "the task")
    other.install_etcd()
    other.wait_ready()
    wait(lambda: {*other.running(service).values()} == {*other.task_processes()}, "a true listing")


def test_new_cluster_can_start_on_etcd(other: NodeWithoutEtcd):
    assert _MISSING_ERROR in other.startup_error("--store=etcd")
    assert not other.state_dir.joinpath("store/swarm.db").exists()
    other.install_etcd()
    other.run_with("--store=etcd")
    assert (other.state_dir / "etcd/quorum.json").exists()
    other.create_service("true", replicas=0)

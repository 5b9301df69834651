"""Promotion, demotion and removal of managers through the CLI."""

import grpc
import pytest

from swarmd import api
from swarmd.api.protos.control_pb2_grpc import ControlStub
from swarmd.security.certificates import NodeCertificates
from swarmd.security.identity import MANAGER
from swarmd.security.tls import channel_credentials
from swarmd.state.state_dir import StateDir
from tests.faults.quorum.conftest import TASKS
from tests.support.consistency.quorum import (
    Managers,
    etcd_pid,
    get_node,
    is_plain_worker,
    is_raft_leader,
    is_reachable,
    join_environment,
    node_id,
    suspend,
    wait_quorum_error,
)
from tests.support.nodes.cluster import RealNode, wait

pytestmark = [pytest.mark.faults, pytest.mark.timeout(600)]


def ctl(node: RealNode, *args: str) -> str:
    result = node.ctl(*args)
    assert result.returncode == 0, result.stderr
    return result.stdout


def promote(manager: RealNode, node: RealNode) -> None:
    """Promote a node and wait until it serves the control API."""
    ctl(manager, "node", "promote", node_id(node))
    wait(lambda: is_reachable(manager, node_id(node)), "promoted", 120)
    wait(lambda: is_reachable(node, node_id(manager)), "the new manager to respond", 120)


def list_clusters_error(manager: RealNode, certificates: NodeCertificates) -> str:
    """Request the join tokens with these certificates and return the error, if any."""
    options = [("grpc.ssl_target_name_override", MANAGER)]
    credentials = channel_credentials(certificates)
    with grpc.secure_channel(manager.remote, credentials, options) as channel:
        try:
            ControlStub(channel).ListClusters(api.ListClustersRequest(), timeout=20)
        except grpc.RpcError as error:
            return f"{error.code().name}: {error.details()}"
    return ""


def test_only_followers_report_lag(three: Managers):
    def reports_lag(node: RealNode) -> bool:
        return "Lag         : none" in ctl(node, "node", "inspect", "self")

    wait(lambda: all(map(reports_lag, three.followers)), "lag reports")
    assert not reports_lag(three.leader)


def wait_worker_role(manager: RealNode, name: str) -> None:
    """Wait for a demotion. The manager is unavailable while it has no leader."""

    def is_worker() -> bool:
        try:
            return get_node(manager, name).role == api.NodeRole.WORKER
        except grpc.RpcError as error:
            if error.code() is not grpc.StatusCode.UNAVAILABLE:
                raise
        return False

    wait(is_worker, "the worker role")


def test_demote_and_promote_under_load(three: Managers):
    """Demote the Raft leader, which must hand over first. Its old certificate must be rejected."""
    three.wait_raft_transfer()
    node = max(three.followers, key=is_raft_leader)
    others = three.others(node)
    pids = others[0].wait_running(three.service, TASKS)
    old_certificates = NodeCertificates.load(StateDir(node.state_dir))
    assert ["", ""] == [list_clusters_error(other, old_certificates) for other in others]
    leader = three.leader
    with three.load(nodes=others) as load:
        losses = leader.log.count("no longer the leader")
        ctl(others[0], "node", "demote", node_id(node))
        wait_worker_role(others[0], node_id(node))
        assert losses == leader.log.count("no longer the leader")
        for other in others:
            assert list_clusters_error(other, old_certificates).startswith(
                "PERMISSION_DENIED: permission denied: this"
            )
        wait(lambda: is_plain_worker(node), "demoted", 120)
        load.wait_written()
        promote(others[0], node)
        load.wait_written()
        assert pids == others[0].wait_running(three.service, TASKS)
    load.check()


def test_cluster_shrinks_to_one_manager_by_demote_and_leave(
    three: Managers,
):
    first, (second, last) = three.leader, three.followers
    with three.load(nodes=[second, last]) as load:
        ctl(first, "node", "demote", node_id(first))
        wait(lambda: is_plain_worker(first), "demoted", 120)
        load.wait_written()
    load.check()

    name = node_id(second)
    leave = second.swarmd("leave")
    assert leave.returncode == 0, leave.stderr
    wait_worker_role(last, name)
    last.remove_service(last.create_service("true", replicas=0))  # one manager can still write
    last_leave = last.swarmd("leave")
    assert (1, True) == (last_leave.returncode, "the cluster is lost" in last_leave.stderr)
    refused = last.ctl("node", "demote", "--force", node_id(last))
    assert "last manager" in refused.stderr

    ctl(last, "node", "remove", "--force", name)  # reschedules its tasks immediately
    second.environment |= join_environment(last)
    ctl(last, "node", "promote", node_id(first))
    three.wait_healthy()


def test_demotion_that_loses_quorum_requires_force(three: Managers):
    first, (second, offline) = three.leader, three.followers
    offline_id, name = node_id(offline), node_id(second)
    offline.kill_all()
    wait(lambda: not is_reachable(first, offline_id), "an unreachable manager")
    refused = first.ctl("node", "demote", name)
    assert (1, True) == (refused.returncode, "there would be no quorum" in refused.stderr)
    assert get_node(first, name).spec.desired_role == api.NodeRole.MANAGER

    forced = first.ctl("node", "demote", "--force", name)
    assert 0 == forced.returncode, forced.stderr
    assert "the API is unavailable until then" in forced.stderr
    message = wait_quorum_error(first)
    assert "1 of the 2 managers cannot be reached" in message
    assert f"at {offline.remote}), and 2 must be running" in message
    status = first.swarmd("status")
    assert (4, True) == (
        status.returncode,
        f"({offline_id} at {offline.remote} cannot be" in status.stdout,
    )
    offline.spawn()
    wait(lambda: is_plain_worker(second), "demoted once there is a quorum again", 120)
    promote(first, second)
    three.wait_healthy()


@pytest.mark.parametrize("part", ["manager", "etcd"])
def test_manager_with_hung_process_is_unreachable(three: Managers, part: str):
    first, (second, hung) = three.leader, three.followers
    pids = {
        "manager": [hung.pid, hung.worker_pid("manager")],
        "etcd": [hung.pid, hung.worker_pid("etcd"), etcd_pid(hung)],
    }
    with suspend(pids[part]):
        wait(lambda: not is_reachable(first, node_id(hung)), "an unreachable manager")
        refused = first.ctl("node", "demote", node_id(second))
    assert (1, True) == (refused.returncode, "there would be no quorum" in refused.stderr)
    three.wait_healthy()

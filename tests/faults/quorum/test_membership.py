"""Managers that come, go and are lost, by way of what an operator has: promote, demote, leave …"""

import grpc
import pytest

from swarmd import api
from swarmd.api.protos.control_pb2_grpc import ControlStub
from swarmd.security.certificates import NodeCertificates
from swarmd.security.identity import MANAGER
from swarmd.security.tls import channel_credentials
from swarmd.state.state_dir import StateDir
from tests.faults.quorum.conftest import TASKS
from tests.support.cluster import RealNode, wait
from tests.support.quorum import (
    Managers,
    etcd_pid,
    get_node,
    is_plain_worker,
    is_reachable,
    join_environment,
    node_id,
    suspend,
    wait_quorum_error,
)

pytestmark = [pytest.mark.faults, pytest.mark.timeout(600)]


def ctl(node: RealNode, *words: str) -> str:
    done = node.ctl(*words)
    assert done.returncode == 0, done.stderr
    return done.stdout


def promote(at: RealNode, node: RealNode) -> None:
    """And wait until it answers as a manager."""
    ctl(at, "node", "promote", node_id(node))
    wait(lambda: is_reachable(at, node_id(node)), "promoted", 120)
    wait(lambda: is_reachable(node, node_id(at)), "answers as a manager", 120)


def refusal(at: RealNode, certificates: NodeCertificates) -> str:
    """What that manager answers to who shows these, and asks for the join tokens."""
    options = [("grpc.ssl_target_name_override", MANAGER)]
    credentials = channel_credentials(certificates)
    with grpc.secure_channel(at.remote, credentials, options) as channel:
        try:
            ControlStub(channel).ListClusters(api.ListClustersRequest(), timeout=20)
        except grpc.RpcError as error:
            return f"{error.code().name}: {error.details()}"
    return ""


def test_every_manager_but_the_leader_says_how_far_it_is_behind(three: Managers):
    def tells(node: RealNode) -> bool:
        return "Lag         : none" in ctl(node, "node", "inspect", "self")

    wait(lambda: all(map(tells, three.followers)), "the leader has asked")
    assert not tells(three.leader)


def test_a_manager_is_demoted_and_promoted_again_under_load(three: Managers):
    """A copy of the certificate that it had is refused by every manager meanwhile."""
    node = three.followers[0]
    others = three.others(node)
    pids = others[0].wait_running(three.service, TASKS)
    copied = NodeCertificates.load(StateDir(node.state_dir))
    assert ["", ""] == [refusal(one, copied) for one in others]
    with three.load(nodes=others) as load:
        ctl(others[0], "node", "demote", node_id(node))
        wait(lambda: get_node(others[0], node_id(node)).role == api.NodeRole.WORKER, "a worker")
        for one in others:
            assert refusal(one, copied).startswith("PERMISSION_DENIED: permission denied: this")
        wait(lambda: is_plain_worker(node), "demoted", 120)
        load.wait_written()
        promote(others[0], node)
        load.wait_written()
        assert pids == others[0].wait_running(three.service, TASKS)
    load.check()


def test_a_leader_that_is_demoted_hands_over_and_one_that_leaves_is_missed_by_no_quorum(
    three: Managers,
):
    first, (second, last) = three.leader, three.followers
    with three.load(nodes=[second, last]) as load:
        ctl(first, "node", "demote", node_id(first))
        wait(lambda: is_plain_worker(first), "demoted", 120)
        load.wait_written()
    load.check()

    name = node_id(second)
    left = second.swarmd("leave")
    assert left.returncode == 0, left.stderr
    wait(lambda: get_node(last, name).role == api.NodeRole.WORKER, "a worker")
    last.remove_service(last.create_service("true", replicas=0))  # writes go on, by one vote
    alone = last.swarmd("leave")
    assert (1, True) == (alone.returncode, "the cluster is lost" in alone.stderr)
    refused = last.ctl("node", "demote", "--force", node_id(last))
    assert "last manager" in refused.stderr

    ctl(last, "node", "remove", "--force", name)  # its tasks are replaced at once
    second.environment |= join_environment(last)
    ctl(last, "node", "promote", node_id(first))
    three.wait_healthy()


def test_where_a_demotion_would_cost_the_quorum_it_is_refused_or_forced(three: Managers):
    first, (second, away) = three.leader, three.followers
    lost, name = node_id(away), node_id(second)
    away.kill_all()
    wait(lambda: not is_reachable(first, lost), "seen as away")
    refused = first.ctl("node", "demote", name)
    assert (1, True) == (refused.returncode, "which is no quorum" in refused.stderr)
    assert get_node(first, name).spec.desired_role == api.NodeRole.MANAGER

    forced = first.ctl("node", "demote", "--force", name)
    assert (0, True) == (forced.returncode, "no call answered until it is back" in forced.stderr)
    said = wait_quorum_error(first)
    assert "1 of the 2 managers cannot be reached" in said
    assert f"at {away.remote}), and 2 have to run" in said
    status = first.swarmd("status")
    assert (4, True) == (status.returncode, f"({lost} at {away.remote} cannot be" in status.stdout)
    away.spawn()
    wait(lambda: is_plain_worker(second), "demoted once there is a quorum again", 120)
    promote(first, second)
    three.wait_healthy()


@pytest.mark.parametrize("part", ["manager", "etcd"])
def test_a_manager_of_which_a_part_hangs_counts_as_away(three: Managers, part: str):
    first, (second, hung) = three.leader, three.followers
    pids = {
        "manager": [hung.pid, hung.worker_pid("manager")],
        "etcd": [hung.pid, hung.worker_pid("etcd"), etcd_pid(hung)],
    }
    with suspend(pids[part]):
        wait(lambda: not is_reachable(first, node_id(hung)), "seen as away")
        refused = first.ctl("node", "demote", node_id(second))
    assert (1, True) == (refused.returncode, "which is no quorum" in refused.stderr)
    three.wait_healthy()

"""Network partitions between three managers and a worker on separate hosts.

The last test grows the cluster to five managers.
"""

import contextlib
import os
import random
import signal
import subprocess
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor

import grpc
import pytest

from swarmd import api
from swarmd.api.protos import etcd_pb2 as etcd
from swarmd.api.protos import etcd_pb2_grpc
from tests.support.consistency.quorum import (
    Managers,
    host_pids,
    join_environment,
    manager_cluster,
    node_id,
    signal_all,
    skip_reason,
    suspend,
)
from tests.support.network.networks import Lan, NetNode, lan
from tests.support.nodes.cluster import RealNode, wait

pytestmark = [pytest.mark.faults, pytest.mark.timeout(300)]

_PARTITION_SECONDS = 6.0  # longer than the leader's lease
_ENTRIES = 12_000  # exceeds etcd's log retention, which forces a snapshot transfer


class PartitionCluster(Managers):
    """The managers, their network, and an additional worker node."""

    lan: Lan
    worker: NetNode


@pytest.fixture(scope="module")
def cluster() -> Iterator[PartitionCluster]:
    if skip_reason():
        pytest.skip(skip_reason())
    with (
        lan() as net,
        manager_cluster(3, lambda _: NetNode(net.host())) as managers,
    ):
        cluster = PartitionCluster(managers.nodes)
        with NetNode(net.host()) as worker:
            first = managers.nodes[0]
            assert isinstance(first, NetNode)
            worker.join(first.address, first.worker_token)
            cluster.lan, cluster.worker = net, worker
            # No partition may mark a node down, and the longest takes a minute on a busy machine.
            first.set_heartbeat_period(45)
            cluster.service = first.create_service("sleep", "10000", replicas=8)
            first.wait_running(cluster.service, 8)
            yield cluster


@pytest.fixture
def managers(cluster: PartitionCluster) -> Iterator[PartitionCluster]:
    """Provide a healthy cluster, and check afterwards that the test restarted no task."""
    cluster.wait_healthy()
    before = cluster.nodes[0].wait_running(cluster.service, 8)
    yield cluster
    cluster.wait_healthy()
    wait(lambda: cluster.nodes[0].running(cluster.service) == before, "the original tasks")


def as_net_node(node: RealNode) -> NetNode:
    assert isinstance(node, NetNode)
    return node


@contextlib.contextmanager
def drop_incoming(node: RealNode, *sources: RealNode) -> Iterator[None]:
    """Drop packets from `sources` to the node, but not in the reverse direction."""
    rules = [("INPUT", "-s", as_net_node(source).host.address, "-j", "DROP") for source in sources]
    _iptables(node, "-A", rules)
    try:
        yield
    finally:
        _iptables(node, "-D", rules)


def _iptables(node: RealNode, action: str, rules: list[tuple[str, ...]]) -> None:

    for rule in rules:
        command = as_net_node(node).host.enter("iptables", action, *rule)
        result = subprocess.run(command, capture_output=True, text=True, check=False)
        if result.returncode:
            pytest.skip(f"no packet filter here: {result.stderr.strip()}")


def test_partitioned_leader_steps_down(managers: PartitionCluster) -> None:
    leader = managers.leader
    with managers.load(clients=6) as load:
        with managers.lan.partition(as_net_node(leader).host):
            managers.wait_replaced(leader)
            wait(lambda: "no longer the leader" in leader.log, "the old leader to step down")
            time.sleep(_PARTITION_SECONDS)
            load.wait_written(10)
        load.wait_written(30)
    load.check()


def test_managers_reconnect_after_address_changes(managers: PartitionCluster) -> None:
    """Change addresses on hosts that have no advertised address and no default route."""
    with managers.load() as load:
        moved = (managers.leader, managers.followers[0])
        for node, number in zip(moved, (81, 82), strict=True):
            _readdress(node, as_net_node(node).host.address, f"10.0.0.{number}")
        managers.wait_healthy()
        for node, number in zip(moved, (81, 82), strict=True):
            _readdress(node, f"10.0.0.{number}", as_net_node(node).host.address)
        load.wait_written(10, 60)
    load.check()


def _readdress(node: RealNode, old: str, new: str) -> None:
    for action, address in (("del", old), ("add", new)):
        command = [
            "ip",
            "-n",
            as_net_node(node).host.name,
            "addr",
            action,
            f"{address}/24",
            "dev",
            "lan0",
        ]
        subprocess.run(command, check=True)


def test_partitioned_follower_rejoins(managers: PartitionCluster) -> None:
    follower, leader = managers.wait_raft_follower(), managers.leader
    with managers.load() as load:
        with managers.lan.partition(as_net_node(follower).host):
            time.sleep(_PARTITION_SECONDS)
            load.wait_written(10)
            assert node_id(leader) == managers.leader_at([leader])
        load.wait_written(30)
    load.check()


def test_leader_is_replaced_if_it_cannot_receive(managers: PartitionCluster) -> None:
    leader = managers.leader
    others = managers.others(leader)
    with managers.load(nodes=others) as load:
        with drop_incoming(leader, *others):
            managers.wait_replaced(leader)
            load.wait_written(10)
        load.wait_written(30)
    load.check()


def test_leader_is_replaced_if_it_cannot_send(managers: PartitionCluster) -> None:
    leader = managers.leader
    others = managers.others(leader)
    with managers.load(nodes=others) as load:
        with contextlib.ExitStack() as stack:
            for other in others:
                stack.enter_context(drop_incoming(other, leader))
            managers.wait_replaced(leader)
            load.wait_written(10)
        load.wait_written(30)
    load.check()


def test_partition_between_followers_loses_no_writes(managers: PartitionCluster) -> None:
    first, second = managers.followers
    with managers.load() as load:
        with drop_incoming(first, second), drop_incoming(second, first):
            time.sleep(_PARTITION_SECONDS)
            load.wait_written(10)
        load.wait_written(30)
    load.check()


def test_worker_partitioned_from_leader_uses_another_manager(managers: PartitionCluster) -> None:
    leader, worker = managers.leader, managers.worker
    other = as_net_node(managers.others(leader)[0])
    with drop_incoming(leader, worker), drop_incoming(worker, leader):
        service = other.create_service("sleep", "1000", replicas=4)
        other.wait_running(service, 4)
        wait(
            lambda: len(other.tasks_by_node(service).get(worker.id, ())) == 1,
            "its share of the tasks",
        )
        other.remove_service(service)


def test_follower_reloads_store_after_compaction(managers: PartitionCluster) -> None:
    leader, follower = managers.leader, managers.followers[0]
    with managers.load(nodes=managers.others(follower)) as load:
        with managers.lan.partition(as_net_node(follower).host):
            load.wait_written(10)  # the follower may have been the Raft leader
            compact_history(leader)
        load.wait_written(10)
    load.check()
    wait(lambda: managers.leader_at([follower]), "etcd to catch up")
    before = config_ids(leader)
    others = managers.others(follower)
    # Suspend the parents too, or they would start new managers that could win the election.
    with suspend([pid for node in others for pid in (node.pid, node.worker_pid("manager"))]):
        wait(lambda: managers.leader is follower, "the follower to become leader")
        assert before == config_ids(follower)


def compact_history(node: RealNode) -> None:
    """Write enough entries to truncate the Raft log, then compact all old revisions."""
    with grpc.insecure_channel(f"unix:{node.state_dir}/etcd/client:0") as channel:
        stub = etcd_pb2_grpc.KVStub(channel)

        revisions: list[int] = []

        def try_put(number: int) -> bool:
            ballast = etcd.PutRequest(key=b"ballast", value=b"%d" % number)
            request = etcd.TxnRequest(success=[etcd.RequestOp(request_put=ballast)])
            with contextlib.suppress(grpc.RpcError):  # the Raft leader changed
                revisions.append(stub.Txn(request, timeout=30).header.revision)
                return True
            return False

        def put(number: int) -> float:
            return wait(lambda: try_put(number), "a successful write")

        with ThreadPoolExecutor(64) as pool:
            list(pool.map(put, range(_ENTRIES)))
        stub.Compact(etcd.CompactionRequest(revision=max(revisions)), timeout=30)


def config_ids(node: RealNode) -> set[str]:
    return {config.id for config in node.call("ListConfigs", api.ListConfigsRequest()).configs}


def test_five_managers_tolerate_two_failures_and_tasks_survive_three(
    cluster: PartitionCluster,
) -> None:
    """Grow the cluster to five managers. This test must run last."""
    cluster.wait_healthy()
    first = cluster.nodes[0]
    before = first.wait_running(cluster.service, 8)
    with NetNode(cluster.lan.host()) as fifth:
        fifth.environment |= join_environment(first)
        assert 0 == first.ctl("node", "promote", cluster.worker.id).returncode
        cluster.nodes += [cluster.worker, fifth]
        cluster.wait_healthy()
        with cluster.load(clients=1) as load:
            check_two_failures(cluster)
            cluster.wait_healthy()
            load.wait_written(20)
        load.check()
        victims = random.sample(cluster.nodes, 3)
        for node in victims:
            signal_all(host_pids(node), signal.SIGKILL)
        check_no_quorum(cluster.nodes, victims, before)
        for node in random.sample(victims, 3):
            node.spawn()
        cluster.wait_healthy()
        load.check()
        wait(lambda: first.running(cluster.service) == before, "the original tasks")


def check_two_failures(managers: PartitionCluster) -> None:
    """Kill the leader, partition a follower, and check that writes continue."""
    leader = managers.leader
    other, *rest = managers.others(leader)
    with managers.load(nodes=rest) as load, managers.lan.partition(as_net_node(other).host):
        signal_all(host_pids(leader), signal.SIGKILL)
        load.wait_written(30)
    load.check()


def check_no_quorum(nodes: list[RealNode], dead: list[RealNode], tasks: dict[str, int]) -> None:
    """Check that the survivors report the lost quorum and reject writes, and that tasks run."""
    for node in nodes:
        if node in dead:
            continue
        wait(lambda node=node: 4 == node.swarmd("status").returncode, "degraded status")
        assert "no quorum" in node.swarmd("status").stdout
        spec = api.ConfigSpec(annotations=api.Annotations(name="never"), data=b"x")
        with pytest.raises(grpc.RpcError, match="quorum") as caught:
            node.call("CreateConfig", api.CreateConfigRequest(spec=spec))
        assert grpc.StatusCode.UNAVAILABLE is caught.value.code()  # type: ignore[attr-defined]
    for pid in tasks.values():
        os.kill(pid, 0)

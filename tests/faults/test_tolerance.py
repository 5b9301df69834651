"""Short disturbances restart no task in a cluster of three managers with default settings."""

import contextlib
import os
import signal
import subprocess
import time
from collections.abc import Iterator

import pytest

from swarmd.api import nodes, tasks
from swarmd.api.conditions import NodeCondition
from tests.support.consistency.quorum import (
    Managers,
    get_node,
    manager_cluster,
    node_id,
    skip_reason,
)
from tests.support.network.networks import Lan, NetNode, lan
from tests.support.nodes.cluster import wait

pytestmark = [pytest.mark.faults, pytest.mark.timeout(300)]

_TASKS = 6
_DROP_A_FIFTH = """table inet loss { chain input {
    type filter hook input priority 0; iifname "lan0" numgen random mod 5 == 0 drop;
}; }"""


@pytest.fixture(scope="module")
def net() -> Iterator[Lan]:
    with lan() as net:
        yield net


@pytest.fixture(scope="module")
def shared(net: Lan) -> Iterator[Managers]:
    if skip_reason():
        pytest.skip(skip_reason())
    with manager_cluster(3, lambda _: NetNode(net.host())) as managers:
        for policy in ("replace", "at-most-one"):
            options = (f"--name={policy}", f"--node-loss={policy}", "--replicas=3", "--detach")
            result = managers.nodes[0].ctl("service", "create", *options, "host", "sleep", "1d")
            assert result.returncode == 0, result.stderr
        yield managers


@pytest.fixture
def managers(shared: Managers) -> Iterator[Managers]:
    """Provide the cluster, and check afterwards that it has the same tasks, all with traffic."""
    first = shared.nodes[0]
    before = first.wait_running("", _TASKS)
    shared.wait_raft_transfer()
    yield shared
    shared.wait_healthy()
    wait(lambda: not any(map(tasks.is_unreachable, first.tasks())), "the nodes' reports")
    assert before == first.running()
    assert before.keys() == {
        task for node in shared.nodes for task in node.task_processes().values()
    }


def test_leader_survives_packet_loss(managers):
    def count_elections() -> int:
        return sum(node.log.count("this manager is the leader") for node in managers.nodes)

    before = count_elections()
    with managers.load(timeout=60) as load, contextlib.ExitStack() as faults:
        for node in managers.nodes:
            if subprocess.run(node.host.enter("nft", _DROP_A_FIFTH), check=False).returncode:
                pytest.skip("nftables is not available")
            faults.callback(subprocess.run, node.host.enter("nft", "delete table inet loss"))
        time.sleep(8)
        load.wait_written(3)
    load.check()
    assert before == count_elections()


def test_tasks_survive_ten_seconds_without_the_leaders_link(net, managers):
    with net.partition(managers.leader.host):
        time.sleep(10)


def test_tasks_survive_twenty_seconds_without_the_switch(net, managers):
    with contextlib.ExitStack() as faults:
        for node in managers.nodes:
            faults.enter_context(net.partition(node.host))
        time.sleep(20)


def test_next_leader_waits_for_a_leader_that_restarts(managers):
    leader = managers.leader
    leader_id, (other, _) = node_id(leader), managers.others(leader)
    os.kill(leader.pid, signal.SIGTERM)
    leader.wait_exit()
    wait(lambda: managers.leader_at([other]) not in {"", leader_id}, "another leader")
    wait(lambda: nodes.is_ready(get_node(other, node_id(other))), "a session with it")
    assert NodeCondition.RESTARTING.prefix == get_node(other, leader_id).status.message
    leader.run()


def test_tasks_survive_ten_seconds_without_host_probes(net):
    with NetNode(net.host()) as manager, NetNode(net.host()) as worker:
        manager.run()
        worker.join(manager.address, manager.worker_token)
        manager.ctl("service", "create", "--name=web", "--replicas=2", "host", "sleep", "1d")
        before = manager.wait_running("", 2)
        assert worker.task_processes()
        sessions = worker.log.count("registered")
        with net.partition(worker.host):
            time.sleep(10)
        wait(lambda: worker.log.count("registered") > sessions, "a new session")
        wait(lambda: sum(map(tasks.is_serving, manager.tasks())) == 2, "the node's report")
        assert before.keys() == {task.id for task in manager.tasks()}

"""Killing or suspending manager processes loses no acknowledged write and restarts no task."""

import contextlib
import os
import random
import signal
import threading
import time
from collections.abc import Callable, Sequence

import grpc
import pytest

from swarmd import api
from tests.fakes.running_node import is_alive
from tests.support.consistency.quorum import (
    Managers,
    etcd_pid,
    host_pids,
    signal_all,
    suspend,
)
from tests.support.nodes.cluster import RealNode, wait

pytestmark = [pytest.mark.faults, pytest.mark.timeout(300)]

Victim = Callable[[RealNode], Sequence[int]]


def manager(node: RealNode) -> Sequence[int]:
    return [node.worker_pid("manager")]


def etcd_runner(node: RealNode) -> Sequence[int]:
    return [node.worker_pid("etcd")]


def etcd(node: RealNode) -> Sequence[int]:
    return [etcd_pid(node)]


def parent(node: RealNode) -> Sequence[int]:
    return [node.pid]


def pids_except_agent(node: RealNode) -> Sequence[int]:
    """Exclude the agent, whose missed heartbeats would cause its tasks to be rescheduled."""
    return [pid for pid in host_pids(node) if pid != node.worker_pid("agent")]


@pytest.mark.parametrize("victim", [manager, etcd, etcd_runner, parent, host_pids])
def test_writes_continue_after_leader_is_killed(managers: Managers, victim: Victim) -> None:
    with managers.load() as load:
        signal_all(victim(managers.leader), signal.SIGKILL)
        load.wait_written(30)
    load.check()


@pytest.mark.parametrize("victim", [manager, etcd, host_pids])
def test_writes_continue_after_follower_is_killed(managers: Managers, victim: Victim) -> None:
    with managers.load() as load:
        signal_all(victim(managers.followers[0]), signal.SIGKILL)
        load.wait_written(30)
    load.check()


@pytest.mark.parametrize("victim", [manager, etcd, host_pids])
def test_writes_continue_after_leader_is_suspended(managers: Managers, victim: Victim) -> None:
    leader = managers.leader
    with managers.load() as load:
        with suspend(victim(leader)):
            managers.wait_replaced(leader)
        load.wait_written(30)
    load.check()


def test_deposed_leader_does_not_write_after_resuming(
    managers: Managers,
) -> None:
    deposed = managers.leader
    deposed.clear_log()
    # Include clients of the old leader, so that it has queued requests when it resumes.
    with managers.load(clients=6, timeout=60) as load:
        with suspend(pids_except_agent(deposed)):
            managers.wait_replaced(deposed)
            time.sleep(8)  # several leases
            load.wait_written(10)
        load.wait_written(100)
    load.check()
    assert "this manager is no longer the leader" in deposed.log


def test_acknowledged_writes_survive_killing_all_managers(managers: Managers) -> None:
    acknowledged: list[str] = []
    threads = [
        threading.Thread(target=create_many, args=(node, number, acknowledged))
        for number, node in enumerate(managers.nodes)
    ]
    for thread in threads:
        thread.start()
    wait(lambda: len(acknowledged) > 200, "creates")
    signal_all([pid for node in managers.nodes for pid in host_pids(node)], signal.SIGKILL)
    for thread in threads:
        thread.join(60)
    for node in random.sample(managers.nodes, 3):
        node.spawn()
    managers.wait_healthy()
    for node in managers.nodes:
        configs = node.call("ListConfigs", api.ListConfigsRequest()).configs
        assert set() == set(acknowledged) - {config.id for config in configs}


def create_many(node: RealNode, number: int, acknowledged: list[str]) -> None:
    """Create configs until the manager is killed."""
    with contextlib.suppress(grpc.RpcError), node.control() as control:
        for count in range(334):
            labels = {"run": str(number)}
            annotations = api.Annotations(
                name=f"many-{number}-{count}-{time.time()}", labels=labels
            )
            spec = api.ConfigSpec(annotations=annotations, data=b"x")
            reply = control.CreateConfig(api.CreateConfigRequest(spec=spec), timeout=30)
            acknowledged.append(reply.config.id)


def test_leader_hands_over_on_shutdown(managers: Managers) -> None:
    leader, others = managers.leader, managers.followers
    pid = leader.pid
    with managers.load(nodes=others) as load:
        os.kill(pid, signal.SIGTERM)
        load.wait_written(20)
    load.check()
    wait(lambda: not is_alive(pid), "the leader to exit")  # so that the fixture restarts it

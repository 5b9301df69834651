"""A manager and a worker in separate network namespaces."""

import json
import os
import shutil
import signal
import subprocess
import time
from collections.abc import Iterator

import pytest

from swarmd import api
from tests.support.network.networks import Lan, NetNode, lan
from tests.support.nodes.cluster import wait

READY, DOWN = api.NodeStatus.State.READY, api.NodeStatus.State.DOWN
HEARTBEAT_SECONDS = 1.0
GRACE_SECONDS = 3 * HEARTBEAT_SECONDS


@pytest.fixture(scope="module")
def net() -> Iterator[Lan]:
    with lan() as network:
        yield network


@pytest.fixture(scope="module")
def manager(net: Lan) -> Iterator[NetNode]:
    with NetNode(net.host()) as node:
        node.run()
        yield node


@pytest.fixture(scope="module")
def worker(net: Lan, manager: NetNode) -> Iterator[NetNode]:
    with NetNode(net.host()) as node:
        node.join(manager.address, manager.worker_token)
        yield node


@pytest.fixture
def service(manager: NetNode, worker: NetNode) -> Iterator[str]:
    """Provide a service with two tasks on each node."""
    manager.wait_state(worker.id, READY)
    service_id = manager.create_service("sleep", "1000", replicas=4)
    even = {manager.id: 2, worker.id: 2}
    wait(lambda: even == manager.task_counts(service_id), "two on each")
    yield service_id
    manager.remove_service(service_id)


def test_worker_saves_manager_address(manager, worker, service):
    saved = json.loads((worker.state_dir / "state.json").read_bytes())
    assert [{"node_id": manager.id, "addr": manager.address}] == saved
    assert worker.host.address == manager.node(worker.id).status.addr


def change_address(node, old, new):
    for args in (("del", f"{old}/24"), ("add", f"{new}/24")):
        subprocess.run(node.host.enter("ip", "addr", *args, "dev", "lan0"), check=True)


def test_worker_reports_address_change_immediately(manager, worker, service):
    """The worker must reconnect before a heartbeat times out."""
    before, processes = manager.tasks_by_node(service), worker.task_processes()
    old, new = worker.host.address, "10.0.0.77"
    warnings = worker.log.count("no session with")
    for removed, added in ((old, new), (new, old)):
        change_address(worker, removed, added)
        wait(
            lambda address=added: address == manager.node(worker.id).status.addr, "its new address"
        )
    assert warnings == worker.log.count("no session with")
    assert before == manager.tasks_by_node(service)
    assert processes == worker.task_processes()


def test_worker_detects_address_change_before_it_is_registered(manager, worker):
    old, unreachable = worker.host.address, "10.0.0.78"
    subprocess.run(manager.host.enter("ip", "route", "add", "blackhole", unreachable), check=True)
    sockets = worker.host.enter("ss", "-Htn", "src", unreachable, "dst", manager.address)
    worker.clear_log()
    change_address(worker, old, unreachable)
    wait(lambda: subprocess.check_output(sockets), "a connection attempt from the new address")
    change_address(worker, unreachable, old)
    wait(lambda: "registered manager=" in worker.log, "a new session")
    assert 2 == worker.log.count("host address changed")


def test_drain_moves_tasks_to_other_node(manager, worker, service):
    assert 0 == manager.ctl("node", "drain", worker.id).returncode
    wait(lambda: {manager.id: 4} == manager.task_counts(service), "four on the manager")
    wait(lambda: not worker.task_processes(), "an empty worker")
    assert 0 == manager.ctl("node", "activate", worker.id).returncode


def test_cloned_state_directory_is_rejected(net, manager, worker, service):
    with NetNode(net.host()) as clone:
        sockets_and_temporary_files = shutil.ignore_patterns("*.sock", ".*")
        shutil.copytree(worker.state_dir, clone.state_dir, ignore=sockets_and_temporary_files)
        before = manager.tasks_by_node(service)
        clone.spawn()
        message = f"node {worker.id} is already running at {worker.host.address}"
        wait(lambda: message in clone.swarmd("status").stdout, "the rejection")
        assert not clone.task_processes()
        assert before == manager.tasks_by_node(service), manager.log
        status = manager.node(worker.id).status
        assert (READY, worker.host.address) == (status.state, status.addr)
        assert f"{clone.host.address} has a copy" in status.message
        assert "do not remove it from the cluster" in clone.swarmd("leave").stdout


def test_killed_agent_adopts_its_tasks(manager, worker, service):
    before, processes = manager.tasks_by_node(service), worker.task_processes()
    agent = worker.worker_pid("agent")
    os.kill(agent, signal.SIGKILL)
    worker.wait_ready(without=agent)
    time.sleep(GRACE_SECONDS)
    assert before == manager.tasks_by_node(service)
    assert processes == worker.task_processes()


def test_short_partition_keeps_tasks(net, manager, worker, service):
    before, processes = manager.tasks_by_node(service), worker.task_processes()
    with net.partition(worker.host):
        time.sleep(2)
        constraint = {"placement": api.Placement(constraints=[f"node.id=={worker.id}"])}
        marker = manager.create_service("sleep", "1000", task=constraint)
    manager.wait_running(marker, 1)  # the worker is in contact again
    manager.remove_service(marker)
    assert processes == worker.task_processes()
    assert READY == manager.node(worker.id).status.state
    assert before == manager.tasks_by_node(service)


@pytest.fixture
def fast_heartbeats(manager: NetNode, service: str) -> Iterator[None]:
    """Shorten the heartbeat timeout. Other tests use the default, which tolerates a busy host."""
    manager.set_heartbeat_period(HEARTBEAT_SECONDS)
    yield
    manager.set_heartbeat_period(5)


@pytest.mark.usefixtures("fast_heartbeats")
def test_manager_restart_keeps_worker_tasks(manager, worker, service):
    before, processes = manager.tasks_by_node(service), worker.task_processes()
    os.kill(manager.pid, signal.SIGTERM)
    wait(lambda: not manager.is_locked(), "the manager to exit")
    time.sleep(GRACE_SECONDS)
    assert processes == worker.task_processes()
    manager.run()
    manager.wait_state(worker.id, READY)
    assert before == manager.tasks_by_node(service)
    assert processes == worker.task_processes()


@pytest.mark.usefixtures("fast_heartbeats")
def test_long_partition_replaces_tasks_and_stops_originals(net, manager, worker, service):
    lost = manager.tasks_by_node(service)[worker.id]
    with net.partition(worker.host):
        manager.wait_state(worker.id, DOWN)
        wait(lambda: {manager.id: 4} == manager.task_counts(service), "replacements")
        time.sleep(GRACE_SECONDS * 2)
        assert 2 == len(worker.task_processes())
    manager.wait_state(worker.id, READY)
    wait(lambda: not worker.task_processes(), "the replaced tasks to exit")
    assert {manager.id: 4} == manager.task_counts(service)
    assert not set(lost) & set(manager.tasks_by_node(service)[manager.id])


def test_root_rotation_keeps_worker_session(manager, worker, service):
    root = worker.state_dir / "certificates/swarm-root-ca.crt"
    before, processes = root.read_bytes(), worker.task_processes()
    warnings = worker.log.count("no session with") + worker.log.count("do not trust")
    rotated = manager.ctl("ca", "rotate")
    assert 0 == rotated.returncode, rotated.stderr
    wait(lambda: root.read_bytes() != before, "the new root")
    assert "renewed the certificate" in worker.log
    assert processes == worker.task_processes()
    assert warnings == worker.log.count("no session with") + worker.log.count("do not trust")
    assert READY == manager.node(worker.id).status.state


def test_removed_worker_is_rejected_and_can_rejoin(manager, worker, service):
    before = worker.id
    assert 0 == manager.ctl("node", "remove", "--force", before).returncode
    wait(lambda: {manager.id: 4} == manager.task_counts(service), "four on the manager")
    wait(lambda: "this node was removed from the swarm" in worker.log, "the removal message")
    assert 0 == worker.swarmd("leave").returncode
    assert {} == worker.task_processes()
    worker.join(manager.address, manager.worker_token)
    assert before != worker.id
    manager.wait_state(worker.id, READY)

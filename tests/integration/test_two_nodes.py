"""A manager and a worker on hosts of their own, which only a network connects."""

import json
import os
import shutil
import signal
import subprocess
import time
from collections.abc import Iterator

import pytest

from swarmd import api
from tests.support.cluster import wait
from tests.support.networks import Lan, NetNode, lan

READY, DOWN = api.NodeStatus.State.READY, api.NodeStatus.State.DOWN
BEAT_SECONDS = 1.0
GRACE_SECONDS = 3 * BEAT_SECONDS


@pytest.fixture(scope="module")
def net() -> Iterator[Lan]:
    with lan() as made:
        yield made


@pytest.fixture(scope="module")
def manager(net: Lan) -> Iterator[NetNode]:
    with NetNode(net.host()) as node:
        node.run()
        node.set_heartbeat_period(BEAT_SECONDS)
        yield node


@pytest.fixture(scope="module")
def worker(net: Lan, manager: NetNode) -> Iterator[NetNode]:
    with NetNode(net.host()) as node:
        node.join(manager.address, manager.worker_token)
        yield node


@pytest.fixture
def service(manager: NetNode, worker: NetNode) -> Iterator[str]:
    """Two tasks on each of the two."""
    manager.wait_state(worker.id, READY)
    made = manager.create_service("sleep", "1000", replicas=4)
    even = {manager.id: 2, worker.id: 2}
    wait(lambda: even == manager.task_counts(made), "two on each")
    yield made
    manager.remove_service(made)
    wait(lambda: not worker.task_processes() and not manager.task_processes(), "their end")


def test_the_worker_knows_its_manager_by_the_address_that_it_reached(manager, worker, service):
    remembered = json.loads((worker.state_dir / "state.json").read_bytes())
    assert [{"node_id": manager.id, "addr": manager.address}] == remembered
    assert worker.host.address == manager.node(worker.id).status.addr


def test_a_worker_whose_host_gets_another_address_says_so_at_once(manager, worker, service):
    """Before a heartbeat that nobody answers would tell it."""
    before, processes = manager.placed(service), worker.task_processes()
    old, new = worker.host.address, "10.0.0.77"
    complaints = worker.log.count("no session with")
    for left, taken in ((old, new), (new, old)):
        for words in (("del", f"{left}/24"), ("add", f"{taken}/24")):
            subprocess.run(worker.host.enter("ip", "addr", *words, "dev", "lan0"), check=True)
        wait(lambda at=taken: at == manager.node(worker.id).status.addr, "its new address")
    assert complaints == worker.log.count("no session with")
    assert before == manager.placed(service)
    assert processes == worker.task_processes()


def test_a_drained_worker_gives_its_tasks_to_the_other(manager, worker, service):
    assert 0 == manager.ctl("node", "drain", worker.id).returncode
    wait(lambda: {manager.id: 4} == manager.counts(service), "four on the manager")
    wait(lambda: not worker.task_processes(), "none on the worker")
    assert 0 == manager.ctl("node", "activate", worker.id).returncode


@pytest.fixture
def patient(manager: NetNode) -> Iterator[None]:
    """A grace that a worker's start on a busy machine does not outlast."""
    manager.set_heartbeat_period(5.0)
    time.sleep(2 * BEAT_SECONDS)
    yield
    manager.set_heartbeat_period(BEAT_SECONDS)
    time.sleep(5.5)


def test_a_copy_of_the_workers_directory_on_another_host_is_refused(
    net, manager, worker, service, patient
):
    with NetNode(net.host()) as copy:
        shutil.copytree(worker.state_dir, copy.state_dir, ignore=shutil.ignore_patterns("*.sock"))
        before = manager.placed(service)
        copy.spawn()
        said = f"node {worker.id} runs at {worker.host.address} already"
        wait(lambda: said in copy.swarmd("status").stdout, "that it is refused")
        assert not copy.task_processes()
        assert before == manager.placed(service), manager.log
        status = manager.node(worker.id).status
        assert (READY, worker.host.address) == (status.state, status.addr)
        assert f"{copy.host.address} has a copy" in status.message
        assert "leave it in the list" in copy.swarmd("leave").stdout


def test_a_worker_process_that_is_killed_adopts_its_tasks(manager, worker, service, patient):
    before, processes = manager.placed(service), worker.task_processes()
    agent = worker.worker_pid("agent")
    os.kill(agent, signal.SIGKILL)
    worker.wait_ready(without=agent)
    time.sleep(GRACE_SECONDS)
    assert before == manager.placed(service)
    assert processes == worker.task_processes()


def test_a_manager_that_restarts_finds_the_workers_tasks_as_they_were(manager, worker, service):
    before, processes = manager.placed(service), worker.task_processes()
    os.kill(manager.pid, signal.SIGTERM)
    wait(lambda: not manager.is_locked(), "the manager's end")
    time.sleep(GRACE_SECONDS)
    assert processes == worker.task_processes()
    manager.run()
    manager.wait_state(worker.id, READY)
    assert before == manager.placed(service)
    assert processes == worker.task_processes()


def test_a_short_cut_changes_no_task(net, manager, worker, service):
    before, processes = manager.placed(service), worker.task_processes()
    with net.cut(worker.host):
        time.sleep(GRACE_SECONDS / 3)
    manager.wait_state(worker.id, READY)
    time.sleep(GRACE_SECONDS)
    assert READY == manager.node(worker.id).status.state
    assert before == manager.placed(service)
    assert processes == worker.task_processes()


def test_after_a_long_cut_tasks_were_replaced_and_end_where_they_were(
    net, manager, worker, service
):
    lost = manager.placed(service)[worker.id]
    with net.cut(worker.host):
        manager.wait_state(worker.id, DOWN, GRACE_SECONDS * 2)
        wait(lambda: {manager.id: 4} == manager.counts(service), "replacements")
        time.sleep(GRACE_SECONDS * 2)
        assert 2 == len(worker.task_processes())
    manager.wait_state(worker.id, READY)
    wait(lambda: not worker.task_processes(), "the end of the tasks that were replaced")
    assert {manager.id: 4} == manager.counts(service)
    assert not set(lost) & set(manager.placed(service)[manager.id])


def test_a_change_of_root_reaches_the_worker_without_a_dropped_session(manager, worker, service):
    root = worker.state_dir / "certificates/swarm-root-ca.crt"
    before, processes = root.read_bytes(), worker.task_processes()
    complaints = worker.log.count("no session with") + worker.log.count("do not trust")
    rotated = manager.ctl("ca", "rotate")
    assert 0 == rotated.returncode, rotated.stderr
    wait(lambda: root.read_bytes() != before, "the new root")
    assert "renewed the certificate" in worker.log
    assert processes == worker.task_processes()
    assert complaints == worker.log.count("no session with") + worker.log.count("do not trust")
    assert READY == manager.node(worker.id).status.state


def test_a_removed_worker_is_refused_and_may_join_anew(manager, worker, service):
    before = worker.id
    assert 0 == manager.ctl("node", "remove", "--force", before).returncode
    wait(lambda: {manager.id: 4} == manager.counts(service), "four on the manager")
    wait(lambda: "this node was removed from the swarm" in worker.log, "its word")
    assert 0 == worker.swarmd("leave").returncode
    assert {} == worker.task_processes()
    worker.join(manager.address, manager.worker_token)
    assert before != worker.id
    manager.wait_state(worker.id, READY)

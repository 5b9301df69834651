"""A mixed cluster of swarmd and Docker nodes recovers from crashes and partitions."""

import os
import re
import signal
import threading
from collections.abc import Iterator
from dataclasses import dataclass

import pytest

from swarmd.cli.node_log import log_path
from swarmd.state.state_dir import StateDir
from tests.interop.mixed import (
    CONTAINER_SERVICES,
    DOWN,
    HOST_SERVICES,
    READY,
    MixedCluster,
    mixed_cluster,
)
from tests.support.network.networks import Lan, NetNode, lan
from tests.support.nodes.cluster import wait

pytestmark = [pytest.mark.interop, pytest.mark.faults]

PARTITION_SECONDS = 60.0


@pytest.fixture(scope="module")
def net() -> Iterator[Lan]:
    with lan() as network:
        yield network


@dataclass(frozen=True)
class LongPartition:
    """A two-node cluster with default heartbeat settings and a partitioned worker."""

    manager: NetNode
    worker: NetNode
    service: str
    tasks_by_node: dict[str, list[str]]
    elapsed: threading.Event


@pytest.fixture(scope="module")
def long_partition(net: Lan) -> Iterator[LongPartition]:
    """Start a partition that lasts while the other tests run."""
    with NetNode(net.host()) as manager, NetNode(net.host()) as worker:
        manager.run()
        worker.join(manager.address, manager.worker_token)
        service = manager.create_service("sleep", "1000", replicas=4)
        wait(lambda: manager.task_counts(service) == {manager.id: 2, worker.id: 2}, "two on each")
        partition = LongPartition(
            manager, worker, service, manager.tasks_by_node(service), threading.Event()
        )
        with net.partition(worker.host):
            timer = threading.Timer(PARTITION_SECONDS, partition.elapsed.set)
            timer.start()
            yield partition
            timer.cancel()


@pytest.fixture(scope="module")
def cluster(net: Lan, long_partition: LongPartition) -> Iterator[MixedCluster]:
    with mixed_cluster(net) as mixed:
        yield mixed


def test_every_node_is_listed_as_ready(cluster):
    output = cluster.ctl("node", "ls").upper()
    for node_id in cluster.nodes:
        assert re.search(rf"^{node_id.upper()} .*\bREADY\b", output, re.MULTILINE)


def test_tasks_run_on_nodes_with_matching_engine(cluster):
    placement = {name: set() for name in HOST_SERVICES | CONTAINER_SERVICES}
    running = cluster.running()
    for task in cluster.manager.tasks():
        if task.id in running:
            placement[task.service_annotations.name].add(task.node_id)
    manager, worker, docker = cluster.nodes
    assert {manager, worker} == placement["web"] == placement["watcher"]
    assert {manager, docker} == placement["box"] == placement["probe"]


@pytest.mark.parametrize("service", ["web", "box"])
def test_tasks_read_and_log_secrets_and_configs(cluster, service):
    output = cluster.ctl("service", "logs", service)
    for line in ("read secret-colour", "config-tint"):
        assert 4 == len(re.findall(rf"{line}$", output, re.MULTILINE))


def test_tasks_survive_manager_crash(cluster):
    before, pid = cluster.wait_converged(), cluster.manager.worker_pid("manager")
    os.kill(pid, signal.SIGKILL)
    cluster.manager.wait_ready(without=pid)
    assert before == cluster.wait_converged()


def test_tasks_survive_agent_crash(cluster):
    before, pid = cluster.wait_converged(), cluster.worker.worker_pid("agent")
    os.kill(pid, signal.SIGKILL)
    cluster.worker.wait_ready(without=pid)
    assert before == cluster.wait_converged()


def test_tasks_survive_parent_crash(cluster):
    before, pid = cluster.wait_converged(), cluster.manager.pid
    os.kill(pid, signal.SIGKILL)
    cluster.manager.wait_ready(without=pid)
    assert before == cluster.wait_converged()


def test_cluster_recovers_from_worker_power_failure(cluster):
    cluster.wait_converged()
    lost = cluster.worker.id
    cluster.worker.kill_all()
    cluster.manager.wait_state(lost, DOWN)
    cluster.worker.start()
    assert lost == cluster.worker.id
    cluster.wait_converged()


def test_cluster_recovers_from_docker_engine_crashes(cluster):
    cluster.wait_converged()
    for engine in cluster.engines:
        engine.kill()
    for engine in cluster.engines:
        engine.start()
    cluster.wait_converged()


def test_short_partition_keeps_tasks(cluster):
    before = cluster.wait_converged()
    heartbeat_seconds = 2.0
    with cluster.net.partition(cluster.worker.host), cluster.net.partition(cluster.docker.host):
        threading.Event().wait(heartbeat_seconds)
    assert before == cluster.wait_converged()


def test_long_partition_replaces_tasks_and_stops_originals(cluster):
    before = cluster.wait_converged()
    partitioned = {cluster.worker.id, cluster.docker.node_id}
    lost = {task for task, node in before.items() if node in partitioned}
    cluster.ctl("cluster", "update", "--mass-failure-threshold=100")  # two of three would pause
    with cluster.net.partition(cluster.worker.host), cluster.net.partition(cluster.docker.host):
        for node_id in partitioned:
            cluster.manager.wait_state(node_id, DOWN)
        wait(
            lambda: 10 == list(cluster.running().values()).count(cluster.manager.id), "rescheduling"
        )
        assert lost < cluster.processes()
    after = cluster.wait_converged()
    # Global tasks cannot move to another node, so they keep running.
    services = {task.id: task.service_annotations.name for task in cluster.manager.tasks()}
    assert sorted(services[task_id] for task_id in lost & after.keys()) == ["probe", "watcher"]


def test_each_node_can_be_drained_and_activated(cluster):
    for node_id in cluster.nodes:
        cluster.wait_converged()
        cluster.ctl("node", "drain", node_id)
        wait(lambda n=node_id: n not in cluster.running().values(), "no tasks there")
        cluster.ctl("node", "activate", node_id)
    cluster.wait_converged()


def test_root_rotation_renews_certificates_and_keeps_tasks(cluster):
    before = cluster.wait_converged()
    directories = [
        cluster.manager.state_dir / "certificates",
        cluster.worker.state_dir / "certificates",
        cluster.docker.root / "data/swarm/certificates",
    ]
    files = [
        path / name for path in directories for name in ("swarm-root-ca.crt", "swarm-node.crt")
    ]
    originals = [file.read_bytes() for file in files]
    cluster.ctl("ca", "rotate")
    wait(
        lambda: all(old != file.read_bytes() for old, file in zip(originals, files, strict=True)),
        "new certificates",
    )
    assert before == cluster.wait_converged()


def test_one_minute_partition_with_default_heartbeats(net, long_partition):
    manager, worker = long_partition.manager, long_partition.worker
    assert long_partition.elapsed.wait(2 * PARTITION_SECONDS)
    assert DOWN == manager.node(worker.id).status.state
    assert {manager.id: 4} == manager.task_counts(long_partition.service)
    net.heal(worker.host)
    manager.wait_state(worker.id, READY)
    wait(lambda: not worker.task_processes(), "the replaced tasks to exit")
    after = manager.tasks_by_node(long_partition.service)
    assert {*long_partition.tasks_by_node[manager.id]} < {*after[manager.id]}
    assert 4 == len(set(manager.task_processes().values()))


def test_logs_contain_no_errors(cluster):
    for node in (cluster.manager, cluster.worker):
        log = log_path(StateDir(node.state_dir)).read_text()
        assert "connected to supervisord" in log
        assert [] == [line for line in log.splitlines() if "Traceback" in line or " error " in line]


def test_leaving_nodes_clean_up(cluster):
    cluster.wait_converged()
    docker_id, worker_id = cluster.docker.node_id, cluster.worker.id
    cluster.docker.docker("swarm", "leave")
    assert 0 == cluster.worker.swarmd("leave").returncode
    wait(lambda: not cluster.worker.processes(), "all processes to exit")
    assert set() == cluster.docker.task_ids()
    for node_id in (docker_id, worker_id):
        cluster.manager.wait_state(node_id, DOWN)
        cluster.ctl("node", "remove", node_id)
    result = cluster.manager.swarmd("leave", "--force")
    assert 0 == result.returncode, result.stderr
    wait(lambda: not cluster.manager.processes(), "all processes to exit")
    assert set() == cluster.engines[1].task_ids()

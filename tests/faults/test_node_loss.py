"""Node-loss policies and the rescheduling pause, in real partitions between network namespaces."""

import contextlib
import json
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

import pytest

from swarmd import api
from swarmd.api import tasks
from tests.integration.deployments.stacks import spawn
from tests.support.consistency.quorum import suspend
from tests.support.manual.advice import follow
from tests.support.network.networks import Lan, NetNode, lan
from tests.support.nodes.cluster import wait

pytestmark = [pytest.mark.faults, pytest.mark.timeout(400)]

READY = api.NodeStatus.State.READY
ON_WORKERS = "--constraint=node.role==worker"
# All hosts share one file system, so a second instance fails to take the lock. The first one
# ignores the stop signal, and clears the environment by which a task could be recognized.
SINGLETON = """
exec 9> lock
flock --nonblock 9 || touch overlap
trap '' TERM
echo "$SWARMD_TASK_ID" >> started
exec env -i sleep 1000
"""


@dataclass
class Cluster:
    """A manager and two workers."""

    net: Lan
    manager: NetNode
    workers: list[NetNode]

    def ctl(self, *args: str) -> str:
        result = self.manager.ctl(*args)
        assert result.returncode == 0, result.stderr
        return result.stdout

    def create(self, name: str, *args: str) -> str:
        return self.ctl("service", "create", "--detach", f"--name={name}", *args).strip()

    def wait_task(self, service_id: str) -> tuple[str, NetNode]:
        """Wait for the service's only task, and return its ID and its node."""
        placed: dict[str, list[str]] = {}
        wait(lambda: placed.update(self.manager.tasks_by_node(service_id)) or placed, "a task")
        ((node_id, (task_id,)),) = placed.items()
        return task_id, next(node for node in (self.manager, *self.workers) if node.id == node_id)

    def kept(self, service_id: str) -> list[api.Task]:
        return list(filter(tasks.is_unreachable, self.manager.tasks(service_id)))

    def wait_workers(self) -> None:
        for worker in self.workers:
            self.manager.wait_state(worker.id, READY, 90)


@pytest.fixture(scope="module")
def shared() -> Iterator[Cluster]:
    with lan() as net, contextlib.ExitStack() as stack:
        manager, *workers = (stack.enter_context(NetNode(net.host())) for _ in range(3))
        manager.run()
        manager.set_heartbeat_period(1)
        for worker in workers:
            worker.join(manager.address, manager.worker_token)
        yield Cluster(net, manager, workers)


@pytest.fixture
def cluster(shared: Cluster) -> Iterator[Cluster]:
    shared.wait_workers()
    yield shared
    shared.ctl("service", "rm", *shared.ctl("service", "ls", "--quiet").split())


@pytest.mark.parametrize("agent", ["running", "stopped"])
def test_at_most_one_task_runs_during_a_partition(cluster, tmp_path: Path, agent):
    def started() -> list[str]:
        return (tmp_path / "started").read_text().split()

    (tmp_path / "started").touch()
    options = ("--node-loss=at-most-one", "--node-loss-lease=6s", "--stop-grace-period=1s")
    command = ("host", "sh", "-c", SINGLETON)
    service = cluster.create(agent, *options, f"--workdir={tmp_path}", ON_WORKERS, *command)
    _, node = cluster.wait_task(service)
    (other,) = (worker for worker in cluster.workers if worker is not node)
    wait(started, "the lock")
    with contextlib.ExitStack() as faults:
        faults.enter_context(cluster.net.partition(node.host))
        if agent == "stopped":
            faults.enter_context(suspend([node.pid, node.worker_pid("agent")]))

        def has_moved() -> bool:
            moved = cluster.manager.tasks_by_node(service).get(other.id, ())
            return any(task_id in started() for task_id in moved)

        wait(has_moved, "the replacement", 120)
    cluster.wait_workers()
    assert not (tmp_path / "overlap").exists()
    assert len(started()) == len(set(started())), "a task was restarted locally"
    wait(lambda: not any("leases.guard" in line for line in node.processes().values()), "no guard")


@pytest.mark.parametrize("case", ["short", "completed", "stopped"])
def test_migration_runs_once_in_a_partition(cluster, tmp_path: Path, case):
    job = {
        "image": "host",
        "user": "root",
        "command": ["sh", "-c", "echo run >> runs; until [ -e end ]; do sleep 0.1; done"],
        "working_dir": str(tmp_path),
        "stop_grace_period": "1s",
        "x-swarmd": {} if case == "short" else {"node_loss_lease": "5s"},
        "deploy": {"mode": "replicated-job", "placement": {"constraints": ["node.role==worker"]}},
    }
    (tmp_path / "stack.json").write_text(json.dumps({"services": {"migrate": job}}))
    with (
        spawn(cluster.manager, f"stack deploy -c {tmp_path}/stack.json {case}") as deploy,
        contextlib.ExitStack() as cleanup,
    ):
        cleanup.callback(deploy.kill)
        wait((tmp_path / "runs").exists, "the migration")
        service = cluster.ctl("service", "ls", "--quiet").strip()
        (task,) = cluster.manager.tasks(service)
        (node,) = (worker for worker in cluster.workers if worker.id == task.node_id)
        with cluster.net.partition(node.host):
            wait(lambda: cluster.kept(service), "the node to be down")
            assert "or its lease expires" in cluster.kept(service)[0].status.err
            if case != "stopped":
                (tmp_path / "end").touch()
            if case != "short":
                assert "outcome unknown" in deploy.communicate(timeout=120)[1]
            wait(lambda: task.id not in node.task_processes().values(), "the migration to end")
        assert (0 if case == "short" else 1) == deploy.wait(120)
    cluster.wait_workers()
    state = api.TaskState.FAILED if case == "stopped" else api.TaskState.COMPLETE
    wait(lambda: [state] == [t.status.state for t in cluster.manager.tasks(service)], "its result")
    assert "run\n" == (tmp_path / "runs").read_text()


def test_kept_tasks_continue_when_their_node_returns(cluster):
    never = cluster.create("never", "--node-loss=never", ON_WORKERS, "host", "sleep", "1000")
    everywhere = cluster.create("everywhere", "--mode=global", "host", "sleep", "1000")
    _, node = cluster.wait_task(never)
    before = cluster.manager.wait_running(never, 1), cluster.manager.wait_running(everywhere, 3)
    with cluster.net.partition(node.host):
        wait(lambda: cluster.kept(never) and cluster.kept(everywhere), "the kept tasks")
        assert "drain or remove the node" in cluster.ctl("service", "ps", "never")
    wait(lambda: not cluster.kept(never) and not cluster.kept(everywhere), "the node's reports")
    assert before == (cluster.manager.running(never), cluster.manager.running(everywhere))


def test_operator_ends_the_pause_after_a_mass_failure(cluster):
    manager = cluster.manager
    cluster.ctl("node", "update", "--availability=pause", manager.id)
    one_each = ("--replicas=2", "--replicas-max-per-node=1")
    web = cluster.create("web", *one_each, "host", "sleep", "1000")
    manager.wait_running(web, 2)
    cluster.ctl("node", "update", "--availability=active", manager.id)
    with cluster.net.partition(manager.host):
        wait(lambda: cluster.kept(web), "the pause")
        status = manager.swarmd("status").stdout
        assert "rescheduling is paused" in status
        assert "Rescheduling resumed\n" == follow(manager, status, "swarmctl cluster resume")
        wait(lambda: [manager.id] == list(manager.tasks_by_node(web)), "the replacement")
        wait(lambda: not cluster.kept(web), "no kept task")
    assert "Rescheduling is not paused\n" == cluster.ctl("cluster", "resume")

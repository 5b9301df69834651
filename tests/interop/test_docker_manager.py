"""A swarmd worker runs host processes for a Docker Engine manager."""

import json
import os
import signal
import subprocess
import sys
import time
from collections.abc import Iterator

import pytest

from swarmd.rules.settings import kinds
from swarmd.security.certificates import NodeCertificates
from swarmd.security.identity import MANAGER
from swarmd.state.state_dir import StateDir
from swarmd.system.etcd_program import find_etcd
from swarmd.system.sandbox.sandbox_support import find_obstacle
from tests.interop.docker_hosts import DockerHost, docker_host
from tests.support.network.networks import Lan, NetNode, lan
from tests.support.nodes.cluster import wait
from tests.support.servers.etcd import skip_reason

pytestmark = pytest.mark.interop


@pytest.fixture(scope="module")
def net() -> Iterator[Lan]:
    with lan() as network:
        yield network


@pytest.fixture(scope="module")
def docker(net: Lan) -> Iterator[DockerHost]:
    """Provide the Docker Engine manager."""
    with docker_host(net) as engine:
        engine.docker("swarm", "init", f"--advertise-addr={engine.host.address}")
        yield engine


@pytest.fixture(scope="module")
def worker(net: Lan, docker: DockerHost) -> Iterator[NetNode]:
    with NetNode(net.host(), "--label=rack=7") as node:
        node.join(docker.manager_address, docker.token())
        yield node


def create(docker: DockerHost, worker: NetNode, name: str, *args: str) -> None:
    *options, command = args
    docker.docker(
        "service", "create", "--detach", "--no-resolve-image", f"--name={name}",
        f"--constraint=node.hostname=={worker.host.name}", *options, "host", "sh", "-c", command,
    )  # fmt: skip


@pytest.fixture
def service(docker: DockerHost, worker: NetNode) -> Iterator[str]:
    """Provide a service `web` with two host processes."""
    create(docker, worker, "web", "--replicas=2", "exec sleep 1000")
    wait(lambda: docker.running("web") == 2, "two running tasks")
    yield "web"
    docker.docker("service", "rm", "web")
    wait(lambda: not worker.task_processes(), "the tasks to exit")


def test_swarmctl_fails_before_it_changes_anything(docker, service, tmp_path):
    (tmp_path / "compose.yml").write_text("services: {app: {image: host, command: sleep 1d}}")
    socket = docker.root / "exec/swarm/control.sock"

    def read_objects():
        spec = docker.docker("service", "inspect", "--format={{json .Spec}}", service)
        return spec, docker.docker("service", "ls", "--quiet")

    before = read_objects()
    for line in (
        "service create --name other host sleep 1d",
        "service scale web=3",
        "service rm web",
        f"stack deploy -c {tmp_path}/compose.yml shop",
        "stop web",
    ):
        command = [sys.executable, "-m", "swarmd.ctl", f"--socket={socket}", *line.split()]
        result = subprocess.run(command, capture_output=True, text=True, check=False)
        assert 1 == result.returncode, line
        assert "if it runs Docker Engine, use `docker` instead" in result.stderr, line
    assert before == read_objects()


def test_docker_lists_worker_as_ready(docker, worker):
    rows = docker.docker("node", "ls", "--format", "{{.ID}} {{.Status}}").splitlines()
    assert f"{worker.id} Ready" in rows
    info = json.loads(docker.docker("node", "inspect", worker.id))[0]
    assert "worker" == info["Spec"]["Role"]
    assert worker.host.name == info["Description"]["Hostname"]
    assert {"rack": "7"} == info["Description"]["Engine"]["Labels"]
    plugins = [{"Type": "Engine", "Name": "supervisor"}]
    reported = info["Description"]["Engine"]["Plugins"]
    # Docker does not know the remaining types, but keeps them.
    obstacle = find_obstacle()
    if obstacle is None or obstacle.allows_mounts:
        plugins.append({"Type": "Confinement", "Name": "mounts"})
    if obstacle is None:
        plugins.append({"Type": "Confinement", "Name": "sandbox"})
    else:
        plugins.append({"Type": "NoConfinement", "Name": f"{obstacle.cause}; {obstacle.fix}"})
    if not skip_reason():
        plugins.append({"Type": "Quorum", "Name": f"etcd-{find_etcd().version}"})
    assert plugins == [plugin for plugin in reported if plugin["Type"] != kinds.PLUGIN]
    assert worker.host.address == info["Status"]["Addr"]


def test_host_image_runs_as_processes(docker, worker, service):
    assert 2 == len(worker.task_processes())


def test_service_scales(docker, worker, service):
    for replicas in (4, 1):
        docker.docker("service", "scale", "--detach", f"web={replicas}")
        wait(lambda n=replicas: len(worker.task_processes()) == n, f"{replicas} processes")
        wait(lambda n=replicas: docker.running("web") == n, f"{replicas} running tasks")


def test_update_replaces_processes(docker, worker, service):
    before = worker.task_processes()
    docker.docker("service", "update", "--detach", "--no-resolve-image", "--env-add=A=b", "web")
    wait(lambda: not before.keys() & worker.task_processes().keys(), "other processes")
    wait(lambda: docker.running("web") == 2, "two running tasks")


def test_exit_code_is_reported(docker, worker):
    create(docker, worker, "fails", "--restart-condition=none", "exit 3")
    format_args = ("--no-trunc", "--format", "{{.CurrentState}} {{.Error}}")
    wait(lambda: "Failed" in docker.docker("service", "ps", "fails", *format_args), "the failure")
    assert "3" in docker.docker("service", "ps", "fails", *format_args)
    docker.docker("service", "rm", "fails")


def test_drain_and_activate(docker, worker, service):
    docker.docker("node", "update", "--availability=drain", worker.id)
    wait(lambda: not worker.task_processes(), "no processes")
    docker.docker("node", "update", "--availability=active", worker.id)
    wait(lambda: docker.running("web") == 2, "two running tasks")


def test_docker_reads_task_logs(docker, worker):
    create(docker, worker, "talks", "echo hello from the host; exec sleep 1000")
    wait(lambda: docker.running("talks") == 1, "a running task")
    wait(lambda: "hello from the host" in docker.docker("service", "logs", "talks"), "its output")
    docker.docker("service", "rm", "talks")


def test_tasks_survive_agent_crash(docker, worker, service):
    before = worker.task_processes()
    agent = worker.worker_pid("agent")
    os.kill(agent, signal.SIGKILL)
    worker.wait_ready(without=agent)
    time.sleep(2)
    assert before == worker.task_processes()
    assert 2 == docker.running("web")


def test_tasks_survive_manager_restart(docker, worker, service):
    before = worker.task_processes()
    docker.stop()
    time.sleep(2)
    assert before == worker.task_processes()
    docker.start()
    wait(lambda: docker.node_state(worker.id) == "Ready", "ready again", 60)
    time.sleep(5)
    assert before == worker.task_processes()
    assert 2 == docker.running("web")


def test_root_rotation_keeps_session(docker, worker, service):
    """Docker's `ca --rotate` returns once every node has a certificate from the new root."""
    root = worker.state_dir / "certificates/swarm-root-ca.crt"
    before, processes = root.read_bytes(), worker.task_processes()
    warnings = worker.log.count("no session with") + worker.log.count("do not trust")
    docker.docker("swarm", "ca", "--rotate", "--quiet")
    wait(lambda: root.read_bytes() != before, "the new root")
    assert "renewed the certificate" in worker.log
    assert processes == worker.task_processes()
    assert warnings == worker.log.count("no session with") + worker.log.count("do not trust")
    assert "Ready" == docker.node_state(worker.id)


def test_worker_connects_to_manager_without_http2_alpn(docker, worker, service):
    """A Docker manager stops advertising HTTP/2 to new connections after a certificate renewal."""
    processes, agent = worker.task_processes(), worker.worker_pid("agent")
    os.kill(agent, signal.SIGKILL)
    worker.wait_ready(without=agent)
    wait(lambda: docker.node_state(worker.id) == "Ready", "ready with the new root")
    assert "does not advertise HTTP/2 over TLS" in worker.log
    assert processes == worker.task_processes()
    assert "exec sleep" in docker.docker("service", "inspect", "web")
    assert 2 == docker.running("web")


def test_manager_token_is_rejected(docker, net):
    with NetNode(net.host()) as other:
        address = docker.manager_address
        token = docker.token("manager")
        other.environment |= {"SWARMD_JOIN_ADDR": address, "SWARMD_JOIN_TOKEN": token}
        assert "this node cannot be a manager" in other.run_until_exit()[1]
    # Remove the node that Docker created for the attempt, or it would block root rotation.
    rows = docker.docker("node", "ls", "--format", "{{.ID}} {{.Status}}").splitlines()
    for node_id in [row.split()[0] for row in rows if row.endswith(" Unknown")]:
        docker.docker("node", "rm", "--force", node_id)


def test_removed_node_logs_removal_and_can_rejoin(docker, worker):
    node_id = worker.id
    docker.docker("node", "rm", "--force", node_id)
    wait(lambda: "this node was removed from the swarm" in worker.log, "the removal message")
    assert 0 == worker.swarmd("leave").returncode
    worker.join(docker.manager_address, docker.token())
    assert node_id != worker.id


def test_node_promoted_by_docker_stays_worker(docker, worker, service):
    """This test must run last, because Docker refuses to demote the node afterwards."""
    processes, name = worker.task_processes(), worker.id
    docker.docker("node", "promote", name)
    wait(lambda: "this node was promoted, but stays a worker" in worker.log, "the warning")
    assert "worker" == worker.report["role"]
    before = NodeCertificates.load(StateDir(worker.state_dir))
    assert MANAGER == before.identity.role  # Docker now issues it only manager certificates
    docker.docker("swarm", "ca", "--rotate", "--quiet")  # waits for every node
    after = NodeCertificates.load(StateDir(worker.state_dir))
    assert before.root_pem != after.root_pem
    os.kill(worker.pid, signal.SIGKILL)
    wait(lambda: not worker.is_locked(), "the node to exit")
    worker.run()
    assert "worker" == worker.report["role"]
    assert processes == worker.task_processes()
    assert "Ready" == docker.node_state(worker.id)
    docker.docker("service", "scale", "--detach", "web=3")
    wait(lambda: docker.running("web") == 3, "three running tasks")
    refused = docker.docker("node", "demote", name, check=False)
    assert "can't find manager in raft memberlist" in refused
    result = worker.swarmd("leave")
    assert 0 == result.returncode, result.stderr
    docker.docker("node", "rm", "--force", name)
    worker.join(docker.manager_address, docker.token())
    assert "worker" == json.loads(docker.docker("node", "inspect", worker.id))[0]["Spec"]["Role"]

"""Joining and leaving a cluster with real nodes."""

import os
import signal
import socket
import stat
import subprocess
import threading
from collections.abc import Iterator
from pathlib import Path

import pytest

from swarmd import api
from swarmd.errors import ExitStatus
from swarmd.state.artifact_dirs import ArtifactDirs
from swarmd.state.state_dir import StateDir
from tests.support.host.ports import free_port
from tests.support.nodes.cluster import RealNode, wait

READY = api.NodeStatus.State.READY


@pytest.fixture(scope="module")
def manager() -> Iterator[RealNode]:
    with RealNode("--hostname=manager") as node:
        node.run()
        yield node


@pytest.fixture
def worker() -> Iterator[RealNode]:
    with RealNode("--hostname=worker") as node:
        yield node


def get_cluster(node: RealNode) -> api.Cluster:
    (cluster,) = node.call("ListClusters", api.ListClustersRequest()).clusters
    return cluster


def get_token(node: RealNode, role: str = "worker") -> str:
    return str(getattr(get_cluster(node).root_ca.join_tokens, role))


def get_node(manager: RealNode, worker: RealNode) -> api.Node:
    """Fetch the worker's node object from the manager."""
    node_id = worker.report["node_id"]
    node: api.Node = manager.call("GetNode", api.GetNodeRequest(node_id=node_id)).node
    return node


def join(worker: RealNode, manager: RealNode, *options: str, token: str = "") -> None:
    worker.environment["SWARMD_JOIN_ADDR"] = manager.remote
    worker.environment["SWARMD_JOIN_TOKEN"] = token or get_token(manager)
    worker.options += options
    worker.run()


def command_lines(node: RealNode) -> str:
    return "\n".join(node.processes().values())


def files_with(directory: Path, secret: str) -> list[Path]:
    files = (path for path in directory.rglob("*") if path.is_file())
    return [path for path in files if secret.encode() in path.read_bytes()]


def test_worker_runs_only_agent_and_does_not_leak_token(manager, worker):
    token = get_token(manager)
    join(worker, manager, "--label=rack=7", "--availability=drain")
    assert "worker" == worker.report["role"]
    assert ["agent"] == [process["name"] for process in worker.report["processes"]]
    node = get_node(manager, worker)
    assert (READY, "worker") == (node.status.state, node.description.hostname)
    assert {"rack": "7"} == dict(node.description.engine.labels)
    assert api.NodeSpec.Availability.DRAIN == node.spec.availability
    secret = token.rpartition("-")[2]
    assert secret not in worker.log + manager.log + command_lines(worker)
    assert secret not in worker.swarmd("status").stdout
    assert [] == files_with(worker.state_dir, secret)
    key = worker.state_dir / "certificates/swarm-node.key"
    assert 0o600 == stat.S_IMODE(key.stat().st_mode)


def test_worker_restarts_without_token_and_adopts_tasks(manager, worker):
    join(worker, manager)
    node_id = worker.report["node_id"]
    constraint = {"placement": api.Placement(constraints=[f"node.id=={node_id}"])}
    service = manager.create_service("sleep", "1000", replicas=2, task=constraint)
    before = manager.wait_running(service, 2)
    os.kill(worker.pid, signal.SIGTERM)
    wait(lambda: not worker.is_locked(), "stopped")
    del worker.environment["SWARMD_JOIN_ADDR"], worker.environment["SWARMD_JOIN_TOKEN"]
    worker.run()
    assert node_id == worker.report["node_id"]
    assert before == manager.wait_running(service, 2)
    manager.remove_service(service)
    assert {} == worker.task_processes()


def test_join_addr_replaces_saved_manager_address(worker):
    with RealNode("--hostname=manager") as manager:
        process = manager.run()
        join(worker, manager)
        node_id, old_address = worker.report["node_id"], manager.remote
        process.send_signal(signal.SIGTERM)
        process.wait(30)
        manager.remote = f"127.0.0.1:{free_port()}"
        manager.run()
        os.kill(worker.pid, signal.SIGTERM)
        wait(lambda: not worker.is_locked(), "stopped")
        join(worker, manager)
        assert (node_id, READY) == (
            worker.report["node_id"],
            get_node(manager, worker).status.state,
        )
        state_file = worker.state_dir / "state.json"
        wait(lambda: manager.remote in state_file.read_text(), "the new address")
        assert old_address not in state_file.read_text()


def test_killed_agent_reconnects(manager, worker):
    join(worker, manager)
    agent = worker.worker_pid("agent")
    os.kill(agent, signal.SIGKILL)
    worker.wait_ready(without=agent)
    assert READY == get_node(manager, worker).status.state


@pytest.mark.parametrize(
    ("token", "message"),
    [
        ("SWMTKN-1-short", "the join token is malformed"),
        ("SWMTKN-1-" + "1" * 50 + "-" + "2" * 25, "does not match the join token"),
        ("{digest}-" + "2" * 25, "rejected the join token: it was rotated"),
    ],
)
def test_invalid_token_fails_startup(manager, worker, token, message):
    good = get_token(manager)
    bad_token = token.format(digest=good.rpartition("-")[0])
    nodes = len(manager.call("ListNodes", api.ListNodesRequest()).nodes)
    worker.environment |= {"SWARMD_JOIN_ADDR": manager.remote, "SWARMD_JOIN_TOKEN": bad_token}
    status, line = worker.run_until_exit()
    assert ExitStatus.CANNOT_BOOT == status
    assert message in line
    assert bad_token not in worker.log
    assert nodes == len(manager.call("ListNodes", api.ListNodesRequest()).nodes)
    assert not (worker.state_dir / "certificates/swarm-node.key").exists()


def test_rotated_token_is_rejected_immediately(worker):
    with RealNode() as manager:
        manager.run()
        old = get_token(manager)
        assert (
            0
            == manager.ctl("cluster", "update", "default", "--rotate-join-token=worker").returncode
        )
        worker.environment |= {"SWARMD_JOIN_ADDR": manager.remote, "SWARMD_JOIN_TOKEN": old}
        assert "it was rotated" in worker.run_until_exit()[1]
        join(worker, manager)
        assert READY == get_node(manager, worker).status.state


def test_join_to_closed_port_fails_after_retries(manager, worker):
    address = f"127.0.0.1:{free_port()}"
    worker.environment |= {"SWARMD_JOIN_ADDR": address, "SWARMD_JOIN_TOKEN": get_token(manager)}
    status, line = worker.run_until_exit()
    assert ExitStatus.CANNOT_BOOT == status
    assert f"cannot join through {address} after 5 attempts" in line
    assert "Connection refused" in line


def test_join_to_non_manager_fails_after_retries(manager, worker):
    with socket.create_server(("127.0.0.1", 0)) as listener:
        threading.Thread(target=_serve_http, args=(listener,), daemon=True).start()
        address = f"127.0.0.1:{listener.getsockname()[1]}"
        worker.environment |= {"SWARMD_JOIN_ADDR": address, "SWARMD_JOIN_TOKEN": get_token(manager)}
        status, line = worker.run_until_exit()
        listener.shutdown(socket.SHUT_RDWR)
    assert ExitStatus.CANNOT_BOOT == status
    assert f"cannot connect to a manager at {address}" in line


def _serve_http(listener: socket.socket) -> None:
    try:
        while True:
            client, _ = listener.accept()
            with client:
                client.sendall(b"HTTP/1.1 400 Bad Request\r\n\r\n")
    except OSError:
        return


def test_removed_node_logs_once_and_can_leave(manager, worker):
    join(worker, manager)
    node_id = worker.report["node_id"]
    assert 0 == manager.ctl("node", "remove", "--force", node_id).returncode
    wait(lambda: "was removed" in worker.log, "the removal message")
    data = ArtifactDirs(StateDir(worker.state_dir)).data / "db/1"
    data.mkdir(parents=True)
    result = worker.swarmd("leave")
    assert (0, "", True) == (result.returncode, result.stderr, data.exists())
    data.rmdir()
    assert f"node {node_id} left cluster" in result.stdout
    assert 1 == worker.log.count(
        "this node was removed from the swarm: run `swarmd leave` to clean up"
    )
    join(worker, manager)
    assert node_id != worker.report["node_id"]


def test_leave_stops_tasks_and_deletes_cluster_state(manager, worker):
    join(worker, manager)
    node_id = worker.report["node_id"]
    constraint = {"placement": api.Placement(constraints=[f"node.id=={node_id}"])}
    service = manager.create_service("sleep", "1000", task=constraint)
    manager.wait_running(service, 1)
    result = worker.swarmd("leave")
    assert 0 == result.returncode
    assert f"which requires node.id=={node_id}" in result.stderr
    assert {} == worker.task_processes()
    assert [] == files_with(worker.state_dir, node_id)
    manager.remove_service(service, settle=False)
    again = worker.swarmd("leave")
    assert (1, "Error: this node is not in a cluster\n") == (again.returncode, again.stderr)


def test_last_manager_requires_force_to_leave():
    with RealNode() as node:
        node.run()
        refused = node.swarmd("leave")
        assert 1 == refused.returncode
        assert "if it leaves, the cluster is lost" in refused.stderr
        assert node.is_ready()
        assert 0 == node.swarmd("leave", "--force").returncode
        assert not (node.state_dir / "store").exists()


def test_node_under_supervisord_joins_another_cluster(manager, worker):
    worker.start()
    token = worker.root / "token"
    token.write_text(get_token(manager) + "\n")
    options = (f"--join-addr={manager.remote}", f"--join-token-file={token}")
    refused = worker.swarmd("join", *options)
    assert 1 == refused.returncode
    assert "this node is the manager of cluster" in refused.stderr
    joined = worker.swarmd("join", "--force", *options)
    assert (0, "") == (joined.returncode, joined.stderr)
    assert "worker" == worker.report["role"]
    assert READY == get_node(manager, worker).status.state
    assert [] == files_with(worker.state_dir, get_token(manager))
    token.write_text(get_token(manager, "manager") + "\n")  # cannot change an existing node's role
    for node, role, change in ((worker, "worker", "promote"), (manager, "manager", "demote")):
        again = node.swarmd("join", *options)
        message = f"already a {role} of that cluster. To change its role, run "
        message += f"`swarmctl node {change} {node.report['node_id']}`"
        assert (1, True) == (again.returncode, message in again.stderr)
    assert 0 == worker.swarmd("restart").returncode
    assert "worker" == worker.report["role"]


def test_start_keeps_the_token_out_of_supervisord_conf(manager, worker):
    secret = get_token(manager)
    result = subprocess.run(
        worker.argv("start", f"--join-addr={manager.remote}", f"--join-token={secret}"),
        env=worker.environment,
        capture_output=True,
        text=True,
        timeout=60,
        check=False,
    )
    assert (0, "") == (result.returncode, result.stderr)
    assert "worker" == worker.report["role"]
    assert [] == files_with(worker.state_dir, secret)

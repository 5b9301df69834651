"""Docker clients see one consistent cluster on a manager, on a worker and from inside a task."""

import json
import os
import signal
import subprocess
import time
from collections.abc import Iterator
from contextlib import ExitStack

import pytest
from docker import APIClient

from swarmd import api
from swarmd.state.state_dir import StateDir
from tests.interop.docker_hosts import DockerBackedNode, docker_host
from tests.support.cluster import wait
from tests.support.docker_engine import IMAGE, remove_task_files
from tests.support.networks import lan

pytestmark = [pytest.mark.interop, pytest.mark.timeout(180)]


@pytest.fixture(scope="module")
def nodes() -> Iterator[list[DockerBackedNode]]:
    """Provide a manager, which runs under supervisord, and a worker."""
    with lan() as net, ExitStack() as stack:
        engines = [stack.enter_context(docker_host(net)) for _ in range(2)]
        manager, worker = (stack.enter_context(DockerBackedNode(engine)) for engine in engines)
        for node in (manager, worker):
            node.engine.api.tag("busybox", IMAGE)
            stack.callback(remove_task_files, StateDir(node.state_dir))
        manager.start()
        worker.join(manager.address, manager.worker_token)
        yield [manager, worker]


@pytest.fixture
def manager(nodes) -> DockerBackedNode:
    return nodes[0]


@pytest.fixture(params=["manager", "worker"])
def node(request, nodes) -> DockerBackedNode:
    return nodes[request.param == "worker"]


def address(node: DockerBackedNode) -> str:
    return f"unix://{node.root}/swarmd-docker.sock"


def docker(target: DockerBackedNode | str, *args: str, fails: bool = False) -> str:
    host = target if isinstance(target, str) else address(target)
    command = ["docker", f"--host={host}", *args]
    result = subprocess.run(command, capture_output=True, text=True, timeout=60, check=False)
    assert fails == bool(result.returncode), result.stdout + result.stderr
    return (result.stderr if fails else result.stdout).strip()


def deploy(manager, node, *flags: str, replicas: int = 1, image: str = IMAGE) -> str:
    """Run a service on `node` with restarts disabled, and return its ID."""
    service = docker(
        manager,
        *("service", "create", "--detach", "--no-resolve-image", "--restart-condition=none"),
        *(f"--constraint=node.id=={node.id}", f"--replicas={replicas}", "--stop-grace-period=1s"),
        *(*flags, image, "sleep", "1000"),
    )
    manager.wait_running(service, replicas)
    return service


def deploy_with_socket(manager, node, *flags: str) -> tuple[api.Task, str]:
    """Return a task that mounts the Docker socket, and the address of the socket that it sees."""
    mount = f"--mount=type=bind,src={node.engine.socket},dst=/docker.sock,ro"
    (task,) = manager.tasks(deploy(manager, node, mount, "--read-only", *flags))
    return task, f"unix:///proc/{task.status.container.pid}/root/docker.sock"


def test_containers_start_together_on_a_new_network(manager):
    docker(manager, "network", "create", "--driver=overlay", "fresh")
    service = deploy(manager, manager, "--network=fresh", replicas=4)
    assert [""] * 4 == [task.status.err for task in manager.tasks(service)]
    manager.remove_service(service)


def test_service_uses_the_host_network_by_name_or_listed_id(manager):
    (task,) = manager.tasks(deploy(manager, manager, "--network=host"))
    mode = ("inspect", "--format={{.HostConfig.NetworkMode}}", task.status.container.container_id)
    assert "host" == docker(manager, *mode)
    with APIClient(address(manager), version="auto") as client:
        (listed,) = client.networks(names=["host"])
        template = {"ContainerSpec": {"Image": IMAGE, "Command": ["sleep", "1000"]}}
        service = client.create_service(template, networks=[listed["Id"]])["ID"]
    manager.wait_running(service, 1)
    assert task.spec.networks == manager.tasks(service)[0].spec.networks


def test_mounted_socket_reaches_the_cluster_across_a_restart(manager):
    task, socket = deploy_with_socket(manager, manager)
    assert manager.id in docker(socket, "node", "ls", "-q")
    restarted = manager.swarmd("restart")
    assert 0 == restarted.returncode, restarted.stderr
    assert manager.id in docker(socket, "node", "ls", "-q")
    assert [task.id] == list(manager.running(task.service_id))


def test_mounted_socket_has_the_rights_of_a_worker(manager, nodes):
    _, socket = deploy_with_socket(manager, nodes[1])
    assert nodes[1].id == docker(socket, "info", "--format={{.Swarm.NodeID}}")
    assert "not a swarm manager" in docker(socket, "service", "ls", fails=True)


def test_service_can_opt_out_of_the_cluster_socket(manager):
    _, socket = deploy_with_socket(manager, manager, "--label=swarmd.docker-socket=engine")
    assert "inactive" == docker(socket, "info", "--format={{.Swarm.LocalNodeState}}")


def test_task_fails_if_its_relay_is_killed(manager):
    def relays() -> set[int]:
        return {pid for pid, command in manager.processes().items() if "socket_relay" in command}

    before = relays()
    task, _ = deploy_with_socket(manager, manager)
    (relay,) = relays() - before
    os.kill(relay, signal.SIGKILL)
    wait(lambda: any("socket relay" in t.status.err for t in manager.tasks(task.service_id)))
    assert task.id not in manager.engine.task_ids()


def test_network_has_one_identity(manager, node):
    name, since = f"net-{node.id}", f"--since={time.time()}"
    network = docker(manager, "network", "create", "--driver=overlay", name)
    for image in (IMAGE, "host"):
        deploy(manager, node, f"--network={name}", image=image)
    listing = ("network", "ls", f"--filter=name={name}", "--format={{.ID}} {{.Name}} {{.Scope}}")
    assert f"{network[:12]} {name} swarm" == docker(node, *listing)
    members = json.loads(docker(node, "network", "inspect", name))[0]["Containers"]
    assert 2 == len(members)
    for details in json.loads(docker(node, "inspect", *members)):
        ((key, endpoint),) = details["NetworkSettings"]["Networks"].items()
        assert (name, network) == (key, endpoint["NetworkID"])
        assert members[details["Id"]]["IPv4Address"] == f"{endpoint['IPAddress']}/24"
    for reference in (name, network, network[:12]):
        selector = f"--filter=network={reference}"
        ps = ("ps", selector, "--format={{.Networks}}")
        assert [name, name] == docker(node, *ps, "--filter=is-task=true").split()
        assert "" == docker(node, *ps, "--filter=is-task=false")
        events = ("events", since, f"--until={time.time()}", selector, "--filter=event=connect")
        assert network == docker(node, *events, "--format={{.Actor.ID}}")


def test_host_process_has_events_and_an_exit_code(manager, node):
    with APIClient(address(node), version="auto") as client:
        events = client.events(filters={"label": f"watched={node.id}"}, decode=True)
        service = deploy(manager, node, f"--container-label=watched={node.id}", image="host")
        (task,) = manager.running(service)
        assert ["create", "start"] == [next(events)["Action"] for _ in range(2)]
        client.kill(task)
        assert "137" == docker(node, "wait", task)
        assert "137" == next(events)["Actor"]["Attributes"]["exitCode"]
        manager.remove_service(service)
        assert "destroy" == next(events)["Action"]
        events.close()


def test_info_and_version_describe_the_node(manager, node):
    with APIClient(address(node), version="auto") as client:
        info, version = client.info(), client.version()
    assert node.engine.api.version()["Version"] == version["Version"] == info["ServerVersion"]
    assert [manager.id] == [peer["NodeID"] for peer in info["Swarm"]["RemoteManagers"]]
    assert node is manager or node.host.address == info["Swarm"]["NodeAddr"]

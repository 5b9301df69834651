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
from tests.support.network.networks import lan
from tests.support.nodes.cluster import wait
from tests.support.servers.docker_engine import IMAGE, remove_task_files

pytestmark = [pytest.mark.interop, pytest.mark.timeout(180)]
SERVE = ("sh", "-c", "echo hello >/tmp/index.html; exec httpd -f -h /tmp")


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


def create_attachable(manager, name: str, *flags: str) -> str:
    return docker(manager, "network", "create", "--driver=overlay", "--attachable", *flags, name)


def fetch(host: str, attempts: int = 25) -> tuple[str, ...]:
    """Return a command that prints a server's page as soon as it is reachable."""
    request = f"printf 'GET / HTTP/1.0\\r\\n\\r\\n' | nc -w 2 {host} 80 | grep hello"
    return "sh", "-c", f"for _ in $(seq {attempts}); do {request} && exit; sleep 0.5; done; exit 1"


def attachments(manager) -> list[api.Task]:
    request = api.ListTasksRequest(filters={"runtimes": ["attachment"]})
    return list(manager.call("ListTasks", request).tasks)


def test_first_request_of_a_standalone_container_succeeds(nodes):
    """This test runs first, while there are no services and no node has started its DNS server."""
    manager, worker = nodes
    create_attachable(manager, "early")
    docker(manager, "run", "-d", "--name=first", "--net=early", IMAGE, *SERVE)
    assert "hello" == docker(worker, "run", "--rm", "--net=early", IMAGE, *fetch("first", 1))
    docker(manager, "rm", "-f", "first")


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
    wait(lambda: task.id not in manager.running(task.service_id), "the stop to finish")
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


def test_wait_reports_no_exit_code_if_the_task_is_removed(manager):
    service = deploy(manager, manager, image="host")
    (task,) = manager.running(service)
    with APIClient(address(manager), version="auto") as client:
        response = client.post(f"{client.base_url}/containers/{task}/wait", stream=True)
        manager.call("RemoveTask", api.RemoveTaskRequest(task_id=task))
        assert -1 == response.json()["StatusCode"]
    manager.remove_service(service)


def test_config_replaces_the_hosts_file_of_a_container_with_a_published_port(manager, tmp_path):
    (tmp_path / "hosts").write_text("192.0.2.7 own")
    docker(manager, "config", "create", "hosts", str(tmp_path / "hosts"))
    service = deploy(manager, manager, "--publish=80", "--config=source=hosts,target=/etc/hosts")
    (task,) = manager.tasks(service)
    container = task.status.container.container_id
    assert "192.0.2.7 own" == docker(manager, "exec", container, "cat", "/etc/hosts")
    # After a conflict of mounts, the container would run with the engine's resolv.conf.
    assert "127.0.0.11" not in docker(manager, "exec", container, "cat", "/etc/resolv.conf")
    manager.remove_service(service)


def test_info_and_version_describe_the_node(manager, node):
    with APIClient(address(node), version="auto") as client:
        info, version = client.info(), client.version()
    assert node.engine.api.version()["Version"] == version["Version"] == info["ServerVersion"]
    assert [manager.id] == [peer["NodeID"] for peer in info["Swarm"]["RemoteManagers"]]
    assert node is manager or node.host.address == info["Swarm"]["NodeAddr"]


def test_raft_settings_are_stored_and_node_addresses_are_always_present(manager):
    docker(manager, "swarm", "update", "--snapshot-interval=5000")
    with APIClient(address(manager), version="auto") as client:
        assert 5000 == client.inspect_swarm()["Spec"]["Raft"]["SnapshotInterval"]
        details = client.inspect_node(manager.id)
    assert "Addr" in details["Status"].keys() & details["ManagerStatus"].keys()


def test_default_endpoint_mode_is_reported_and_replaces_no_task(manager):
    network = docker(manager, "network", "create", "--driver=overlay", "plain")
    service = manager.create_service("sleep", "1000", task={"networks": [{"target": network}]})
    (task,) = manager.wait_running(service, 1)
    mode = "--format={{.Spec.EndpointSpec.Mode}}"
    assert "vip" == docker(manager, "service", "inspect", mode, service)
    docker(manager, "service", "scale", "--detach", f"{service}=2")
    assert task in manager.wait_running(service, 2)
    assert 2 == len(manager.tasks(service))


def test_standalone_containers_use_attachable_networks(nodes):
    manager, worker = nodes
    network = create_attachable(manager, "open", "--subnet=10.77.0.0/24")
    create_attachable(manager, "second")
    create = ("service", "create", "-d", "--no-resolve-image", "--name=site", "--network=second")
    manager.wait_running(docker(manager, *create, IMAGE, *SERVE), 1)
    run = ("run", "-d", "--name=box", "--network=open", "--ip=10.77.0.50", "--network-alias=crate")
    docker(worker, *run, IMAGE, *SERVE)
    assert "open" == docker(worker, "inspect", "--format={{.HostConfig.NetworkMode}}", "box")
    for host in ("10.77.0.50", "box", "crate"):
        assert "hello" == docker(
            manager, "run", "--rm", f"--net={network[:12]}", IMAGE, *fetch(host)
        )

    docker(worker, "network", "connect", "second", "box")
    assert "already exists" in docker(worker, "network", "connect", "second", "box", fails=True)
    assert "hello" == docker(worker, "exec", "box", *fetch("site"))
    docker(worker, "network", "disconnect", "second", "box")
    wait(lambda: len(attachments(manager)) == 1, "the release of unused addresses")

    docker(worker, "rm", "-f", "box")
    docker(worker, *run, IMAGE, *SERVE)  # the address can be reused immediately
    docker(worker, "rm", "-f", "box")
    wait(lambda: not attachments(manager), "the release of the last address")
    docker(manager, "network", "rm", "open")
    wait(lambda: not worker.engine.api.networks(names=["open"]), "the removal of the bridge")


def test_failed_attachment_leaves_nothing_behind(manager):
    create_attachable(manager, "spare")
    docker(manager, "network", "create", "--driver=overlay", "closed")
    for flags, message in (
        (["--net=closed"], "not manually attachable"),
        (["--net=missing"], "network missing not found"),
        (["--net=spare", "--ip=10.250.0.9"], "not an address of network spare"),
        (["--net=spare", "--name=a b"], "Invalid container name"),
    ):
        assert message in docker(manager, "run", "--rm", *flags, IMAGE, "true", fails=True)
        assert [] == attachments(manager)


def test_attachment_survives_a_shutdown_and_ends_when_the_node_leaves(nodes):
    """This test removes the worker from the cluster, so it must be the last."""
    manager, worker = nodes
    create_attachable(manager, "lasting")
    docker(worker, "run", "-d", "--name=kept", "--network=lasting", IMAGE, *SERVE)
    docker(worker, "kill", "kept")
    assert 0 == worker.swarmd("stop", "--tasks").returncode
    worker.run()
    docker(worker, "start", "kept")
    assert "hello" == docker(manager, "run", "--rm", "--net=lasting", IMAGE, *fetch("kept"))
    left = worker.swarmd("leave")
    assert 0 == left.returncode, left.stderr
    (container,) = worker.engine.api.containers()
    assert {} == container["NetworkSettings"]["Networks"]

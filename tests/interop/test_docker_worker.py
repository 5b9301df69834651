"""A Docker Engine as a worker of a swarmd manager."""

import json
import os
import signal
import time
from collections.abc import Iterator

import pytest

from swarmd import api
from tests.interop.docker_hosts import DockerHost, docker_host
from tests.support.network.networks import Lan, NetNode, lan
from tests.support.nodes.cluster import wait
from tests.support.objects import builders

pytestmark = pytest.mark.interop

READY, DOWN = api.NodeStatus.State.READY, api.NodeStatus.State.DOWN
RUNNING = api.TaskState.RUNNING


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
def engine(net: Lan) -> Iterator[DockerHost]:
    with docker_host(net) as daemon:
        yield daemon


@pytest.fixture
def docker(manager: NetNode, engine: DockerHost) -> DockerHost:
    """Provide the engine after it has joined the cluster."""
    if not engine.node_id:
        join(engine, manager)
    manager.wait_state(engine.node_id, READY)
    return engine


def join(engine: DockerHost, manager: NetNode) -> str:
    token, address = manager.worker_token, engine.host.address
    return engine.docker(
        "swarm", "join", f"--advertise-addr={address}", "--token", token, manager.address
    )


def node_ids(manager: NetNode) -> set[str]:
    return {node.id for node in manager.call("ListNodes", api.ListNodesRequest()).nodes}


def create(manager: NetNode, name: str, *command: str, replicas: int = 1, **container) -> str:
    container.setdefault("stop_grace_period", {"seconds": 1})
    spec = builders.container(command=command or ("sleep", "1000"), image="busybox", **container)
    service = builders.service(name=name, replicas=replicas, task_spec=api.TaskSpec(container=spec))
    request = api.CreateServiceRequest(spec=service.spec)
    return str(manager.call("CreateService", request).service.id)


@pytest.fixture
def service(manager: NetNode, docker: DockerHost) -> Iterator[str]:
    """Provide a service `web` with two containers."""
    service_id = create(manager, "web", replicas=2)
    wait(lambda: manager.task_counts(service_id) == {docker.node_id: 2}, "two containers")
    yield service_id
    manager.remove_service(service_id)
    wait(lambda: not docker.containers("web"), "the tasks to exit")


def test_engine_joins_and_becomes_ready(manager, docker):
    assert docker.docker("info", "--format", "{{.Swarm.LocalNodeState}}").strip() == "active"
    output = manager.ctl("node", "ls").stdout
    assert [True] == ["Ready" in line for line in output.splitlines() if docker.node_id in line]
    managers = docker.docker("info", "--format", "{{range .Swarm.RemoteManagers}}{{.Addr}}{{end}}")
    assert manager.address == managers.strip()


def test_container_ids_are_reported(manager, docker, service):
    assert 2 == len(docker.containers("web"))
    ids = {task.status.container.container_id[:12] for task in manager.tasks(service)}
    assert docker.containers("web") == ids


def test_service_scales(manager, docker, service):
    for replicas in (4, 1):
        manager.update_spec(
            "service", service, lambda spec, n=replicas: setattr(spec.replicated, "replicas", n)
        )
        wait(lambda n=replicas: len(docker.containers("web")) == n, f"{replicas} containers")


def test_killed_container_is_replaced(manager, docker, service):
    before = docker.containers("web")
    docker.docker("kill", min(before))
    wait(lambda: len(docker.containers("web") - before) == 1, "a replacement")
    wait(lambda: manager.task_counts(service) == {docker.node_id: 2}, "two running tasks")


def test_update_replaces_containers(manager, docker, service):
    before = docker.containers("web")
    manager.update_spec(
        "service", service, lambda spec: spec.task.container.env.append("COLOUR=blue")
    )
    wait(lambda: not before & docker.containers("web"), "other containers")
    wait(lambda: len(docker.containers("web")) == 2, "two running tasks")
    output = docker.docker("inspect", "--format", "{{.Config.Env}}", *docker.containers("web"))
    assert 2 == output.count("COLOUR=blue")


def test_drain_and_activate(manager, docker, service):
    assert 0 == manager.ctl("node", "drain", docker.node_id).returncode
    wait(lambda: not docker.containers("web"), "no containers")
    assert 0 == manager.ctl("node", "activate", docker.node_id).returncode
    wait(lambda: len(docker.containers("web")) == 2, "two running tasks")


def test_exit_code_is_reported(manager, docker):
    service_id = create(manager, "fails", "sh", "-c", "exit 3")
    wait(
        lambda: any(task.status.container.exit_code == 3 for task in manager.tasks(service_id)),
        "exit code 3",
    )
    manager.remove_service(service_id)


def test_containers_receive_secrets_and_configs(manager, docker):
    data = {"annotations": api.Annotations(name="colour"), "data": b"blue"}
    secret = manager.call("CreateSecret", api.CreateSecretRequest(spec=api.SecretSpec(**data)))
    config = manager.call("CreateConfig", api.CreateConfigRequest(spec=api.ConfigSpec(**data)))
    file = api.FileTarget(name="colour", uid="0", gid="0", mode=0o444)
    at_root = api.FileTarget(name="/colour.conf", uid="0", gid="0", mode=0o444)
    service_id = create(
        manager,
        "reader",
        secrets=[api.SecretReference(secret_id=secret.secret.id, secret_name="colour", file=file)],
        configs=[
            api.ConfigReference(config_id=config.config.id, config_name="colour", file=at_root)
        ],
    )
    wait(lambda: docker.containers("reader"), "the container")
    (container,) = docker.containers("reader")
    assert "blue" == docker.docker("exec", container, "cat", "/run/secrets/colour")
    assert "blue" == docker.docker("exec", container, "cat", "/colour.conf")
    manager.remove_service(service_id)
    wait(lambda: not docker.containers("reader"), "the task to exit")


@pytest.mark.parametrize("name", ["host", "bridge", "none"])
def test_containers_attach_to_predefined_networks(manager, docker, name):
    created = manager.ctl(
        "service",
        "create",
        "--name=plain",
        f"--network={name}",
        "--image=busybox",
        "--stop-grace-period=1s",
        "--args=sleep,1000",
        "--detach",
    )
    assert 0 == created.returncode, created.stderr
    wait(lambda: docker.containers("plain"), "the container")
    (container,) = docker.containers("plain")
    output = docker.docker("inspect", "--format", "{{json .NetworkSettings.Networks}}", container)
    assert [name] == list(json.loads(output))
    assert 0 == manager.ctl("service", "rm", "plain").returncode
    wait(lambda: not docker.containers("plain"), "the task to exit")


def test_containers_survive_manager_restart(manager, docker, service):
    before, placement = docker.containers("web"), manager.tasks_by_node(service)
    os.kill(manager.pid, signal.SIGTERM)
    wait(lambda: not manager.is_locked(), "the manager to exit")
    manager.run()
    manager.wait_state(docker.node_id, READY, 60)
    time.sleep(2)
    assert before == docker.containers("web")
    assert placement == manager.tasks_by_node(service)


def test_root_rotation_renews_certificate_and_keeps_tasks(manager, docker, service):
    certificates = docker.root / "data/swarm/certificates"
    names = ("swarm-root-ca.crt", "swarm-node.crt")
    before = [(certificates / name).read_bytes() for name in names]
    running, node_id = docker.containers("web"), docker.node_id
    rotated = manager.ctl("ca", "rotate")
    assert 0 == rotated.returncode, rotated.stderr
    wait(lambda: (certificates / names[0]).read_bytes() != before[0], "the new root")
    assert before[1] != (certificates / names[1]).read_bytes()
    assert (running, node_id) == (docker.containers("web"), docker.node_id)
    assert READY == manager.node(node_id).status.state


def test_promotion_is_rejected(manager, docker):
    refused = manager.ctl("node", "promote", docker.node_id)
    assert 1 == refused.returncode
    assert "it does not run swarmd" in refused.stderr
    assert api.NodeRole.WORKER == manager.node(docker.node_id).spec.desired_role


def test_engine_can_leave_and_rejoin(manager, docker):
    node_id = docker.node_id
    assert "left the swarm" in docker.docker("swarm", "leave")
    manager.wait_state(node_id, DOWN)
    assert 0 == manager.ctl("node", "remove", node_id).returncode
    join(docker, manager)
    assert node_id != docker.node_id


def test_removed_engine_is_rejected(manager, docker):
    node_id = docker.node_id
    assert 0 == manager.ctl("node", "remove", "--force", node_id).returncode
    wait(lambda: "was removed" in docker.log, "the refusal", 60)
    docker.docker("swarm", "leave", "--force")


def test_manager_token_is_rejected(manager, engine):
    engine.docker("swarm", "leave", "--force", check=False)
    token, nodes = manager.cluster.root_ca.join_tokens.manager, node_ids(manager)
    refused = engine.docker("swarm", "join", "--token", str(token), manager.address, check=False)
    assert "only swarmd nodes can join as managers" in refused
    assert "Join with the worker token" in refused
    assert nodes == node_ids(manager), "no node may be created"
    engine.docker("swarm", "leave", "--force", check=False)


def test_rotated_token_is_rejected(manager, engine):
    old = manager.worker_token
    rotated = manager.ctl("cluster", "update", "default", "--rotate-join-token=worker")
    assert 0 == rotated.returncode
    refused = engine.docker("swarm", "join", "--token", old, manager.address, check=False)
    assert "A valid join token is necessary" in refused
    engine.docker("swarm", "leave", "--force", check=False)
